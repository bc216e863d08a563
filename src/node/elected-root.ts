/**
 * A root that shares its state with others in etcd. It waits as a standby and starts the daemon when it wins the
 * election. When it loses its term, the process restarts as a standby, so that no stale state stays in memory.
 */
import { tmpdir } from 'node:os'
import type { BackgroundTasks } from '../base/background-tasks.ts'
import { sleep } from '../base/clock.ts'
import { hasCode, MeshError } from '../base/errors.ts'
import { keepAlive } from '../base/keep-alive.ts'
import {
  HANDED_OVER_MESSAGE,
  NOT_HANDED_OVER_MESSAGE,
  standbyDataProblem,
} from '../views/node-check.ts'
import type { Config } from './config/config.ts'
import { identityDirectory } from './process/identity.ts'
import { openNodeDirectory } from './process/node-directory.ts'
import type { Daemon, DaemonDeps } from './program/node-system.ts'
import { openCandidate, settingDigests, type ElectionCandidate } from './roots/candidate.ts'
import { openEtcdState } from './roots/etcd-state.ts'
import { Leadership } from './roots/leadership.ts'
import { storeIdentity, loadSharedIdentity } from './roots/shared-identity.ts'
import { openStandby } from './roots/standby.ts'
import type { Term } from './roots/term.ts'
import type { RootCluster } from './coordinator/fleet/roots.ts'
import type { DurableState } from './state/durable-state.ts'
import { makeAuthority, readAuthority } from './trust/authority-key.ts'
import { memberNameOf } from './trust/member-registry.ts'

/** How long startup waits for the election. A root that wins in time reports leader errors as startup errors. */
const FIRST_ELECTION_MS = 1_000
/** Timeout for stopping the daemon of a deposed leader, which cannot write and so may hang. */
const DEPOSED_STOP_MS = 1_000
/** Maximum time before a stopping leader gives up its etcd lease. */
const RESIGN_MS = 5_000

type RootDeps = DaemonDeps & { readonly tasks: BackgroundTasks }

type Lead = (
  config: Config,
  shared: { readonly state: DurableState; readonly roots: RootCluster },
) => Promise<Daemon>

/** Starts a root as leader or standby. Propagates errors from `openCandidate` and `lead`. */
export async function startElectedRoot(
  deps: RootDeps,
  config: Config,
  lead: Lead,
): Promise<Daemon> {
  const { clock, log } = deps
  if (config.parents.length > 0)
    throw new MeshError('MESH0104', '--etcd is for roots, and this node has a parent', {
      hints: ['add a root: mesh token create --role root'],
    })
  await using stack = new AsyncDisposableStack()
  stack.use(keepAlive())
  const waiting = stack.use(new AsyncDisposableStack())
  const directory = waiting.use(await openNodeDirectory({ path: config.data, temporary: tmpdir() }))
  const candidate = stack.use(
    await openCandidate({ ...deps, log: log.child({ component: 'election' }) }, config),
  )
  const { election } = candidate
  let isStopping = false
  let leader: Promise<Daemon> | undefined
  /** The most recently reloaded settings, which a standby applies when it becomes leader. */
  let reloaded: Config | undefined
  const takeOver = async (term: Term): Promise<Daemon> => {
    log.info({ term: term.number }, 'this root was elected')
    await candidate.settle(term)
    await waiting.disposeAsync()
    return leadWith(
      deps,
      { ...config, meshWide: (reloaded ?? config).meshWide },
      { candidate, term, lead },
    )
  }
  /** Resolves when the daemon runs, and rejects only for errors that a new election would not cure. */
  const leading = election.won.then(async (term) => {
    if (isStopping) return undefined
    term.lost.addEventListener('abort', () => void stepDown())
    return (leader = takeOver(term)).catch((error: unknown) => {
      if (!term.lost.aborted && !hasCode(error, 'MESH0117')) throw error
      return stepDown().then(() => undefined)
    })
  })
  const stopLeader = async (): Promise<void> => (await leader?.catch(() => undefined))?.stop()
  const stepDown = async (): Promise<void> => {
    if (isStopping) return
    isStopping = true
    log.warn('this root is no longer the leader, and starts again as a standby')
    await Promise.race([stopLeader(), sleep(clock, DEPOSED_STOP_MS)]).catch(() => undefined)
    await candidate.prepareRestart()
    deps.restart?.()
  }
  const failed = Promise.race([
    election.failed,
    leading.then(
      () => election.failed,
      (error: unknown) => error,
    ),
  ])
  const hasLeader = (): boolean =>
    election.state.leader !== undefined && election.state.leader.name !== config.name
  const isDecided = election.changed.until(
    () => hasLeader() || leader !== undefined,
    FIRST_ELECTION_MS,
  )
  await Promise.race([isDecided, election.won, failed.then((error) => Promise.reject(error))])
  // Register the cleanup of the standby's listeners at once, since the election may be won while they are opening.
  const opening =
    leader === undefined ? openStandby({ clock, log, directory, candidate }, config) : undefined
  if (opening !== undefined) waiting.defer(async () => (await opening)[Symbol.asyncDispose]())
  const first = opening === undefined ? await leading : undefined
  // A root that loses leadership right after winning waits here until the process restarts.
  const ready =
    first?.ready ?? (await opening)?.ready ?? (await new Promise<never>(() => undefined))
  const closing = stack.move()
  let running = first
  leading
    .then((daemon) => {
      running = daemon
      return reloaded && daemon?.reload(reloaded)
    })
    .catch((error: unknown) =>
      log.warn({ err: error }, 'the daemon did not start with its current settings'),
    )
  return {
    ready,
    summary: first?.summary ?? [],
    isStandby: first === undefined,
    failed,
    async reload(next) {
      reloaded = next
      election.announce(await settingDigests({ ...next, data: config.data }))
      await running?.reload(next)
    },
    drain: async (signal) => running?.drain(signal),
    running: () => running?.running() ?? 0,
    async handBack() {
      if (running !== undefined) return running.handBack()
      const report = log.child({ component: 'hand-over' })
      if (candidate.isStoreEmpty && leader === undefined) report.info(HANDED_OVER_MESSAGE)
      else report.warn({ problems: [standbyDataProblem(config.name)] }, NOT_HANDED_OVER_MESSAGE)
    },
    async stop() {
      isStopping = true
      // If etcd is unreachable, the daemon cannot finish its last writes, so do not wait for it.
      await Promise.race([
        stopLeader().then(async () => leader && (await election.won).check()),
        election.changed.until(() => election.problem !== undefined, RESIGN_MS),
      ])
      await closing.disposeAsync()
    },
  }
}

async function leadWith(
  deps: RootDeps,
  config: Config,
  {
    candidate,
    term,
    lead,
  }: { readonly candidate: ElectionCandidate; readonly term: Term; readonly lead: Lead },
): Promise<Daemon> {
  const { data } = config
  const { keyspace, election } = candidate
  const state = openEtcdState(
    { clock: deps.clock, keyspace, removed: () => election.state.removed },
    term,
  )
  await candidate.noteLoss(state.documents)
  await loadSharedIdentity(data, state.files)
  if ((await readAuthority(identityDirectory(data))) === undefined)
    await makeAuthority(deps, identityDirectory(data))
  await storeIdentity(data, state.files)
  const roots = new Leadership(deps, candidate, { term, name: config.name })
  if (config.ha.compactsHistory) roots.compactHistory(deps.tasks)
  // Permissions are tied to names, so the root uses the same name on every machine.
  const name = memberNameOf(state.members.rows, candidate.identity.peerId) ?? config.name
  const daemon = await lead({ ...config, name }, { state, roots })
  await storeIdentity(data, state.files)
  return {
    ...daemon,
    async reload(next) {
      await loadSharedIdentity(data, state.files, ['authority'])
      await daemon.reload(next)
    },
  }
}
