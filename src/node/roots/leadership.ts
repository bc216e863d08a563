/** The leader's management of the roots: listing, handover, removal and etcd compaction. */
import { isDeepStrictEqual } from 'node:util'
import type { Logger } from 'pino'
import type { BackgroundTasks } from '../../base/background-tasks.ts'
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { encode, set } from '../../gateway/grpc/protobuf.ts'
import type { RootList, RootsView } from '../../wire/trust/roots.ts'
import type { RootCluster, RootsHealth } from '../coordinator/fleet/roots.ts'
import type { ElectionCandidate } from './candidate.ts'
import type { Election } from './election.ts'
import {
  putKnownRoot,
  REMOVED_ROOTS_KEY,
  encodeRemovedRoots,
  type KnownRoot,
  type RootsState,
} from './roots-state.ts'
import type { Term } from './term.ts'
import * as proto from './etcd-fields.ts'

/** Age of the etcd history that the leader compacts. etcd keeps every old value until then. */
const HISTORY_MS = 60_000
const CALL_MS = 5_000
/** How long `mesh root move` waits for a former leader to return as a standby. */
const RESTART_MS = 10_000

const READ_MS = 1_000

const listed = ({ state }: Election): KnownRoot[] =>
  state.known.filter(({ instance }) => !state.removed.includes(instance))

export function rootsView(election: Election): RootsView {
  const { leader, live, founder, revision } = election.state
  const { problem } = election
  const roots = listed(election).map(({ name, places, version }): RootsView['roots'][number] => ({
    name,
    state: name === leader?.name ? 'leader' : live.has(name) ? 'standby' : 'offline',
    addresses: places.map(([host, port]) => `${host.includes(':') ? `[${host}]` : host}:${port}`),
    version,
  }))
  const offline = roots.filter(({ state }) => state === 'offline')
  const problems =
    problem !== undefined
      ? [`${problem}; running builds go on, but nothing new is accepted or started`]
      : founder === undefined && leader === undefined && revision > 0
        ? ['etcd has no state of this mesh: restore etcd, or a backup by mesh-node restore FILE']
        : offline.map(
            ({ name }) =>
              `the root ${name} is offline: start it, or remove it by mesh root rm ${name}`,
          )
  return { engine: 'etcd', roots, problems }
}

/** Returns the root's health from the election state alone, as a standby reports it. */
export const healthOf = (election: Election): RootsHealth => ({
  states: rootsView(election).roots.map(({ state }) => state),
  problem: election.problem,
  isLeader: false,
  repairCount: 0,
  isCompactionRefused: false,
})

export class Leadership implements RootCluster {
  readonly standby: RootCluster['standby']
  readonly #deps: { readonly clock: Clock; readonly log: Logger }
  readonly #candidate: ElectionCandidate
  readonly #term: Term
  readonly #name: string
  /** Why etcd refuses to compact its history. */
  #uncompacted: string | undefined
  #listed: { readonly of: RootsState; readonly list: RootList } | undefined

  constructor(
    deps: { readonly clock: Clock; readonly log: Logger },
    candidate: ElectionCandidate,
    { term, name }: { readonly term: Term; readonly name: string },
  ) {
    this.#deps = deps
    this.#candidate = candidate
    this.#term = term
    this.#name = name
    this.standby = { ...candidate.place, key: new Uint8Array(candidate.identity.seed) }
  }

  list(): RootList {
    const { election } = this.#candidate
    if (this.#listed?.of === election.state) return this.#listed.list
    const roots = listed(election).map(({ name, places }) => ({ name, places }))
    const before = this.#listed?.list
    const list =
      before && isDeepStrictEqual(before.roots, roots)
        ? before
        : { term: this.#term.number, leader: this.#name, roots }
    this.#listed = { of: election.state, list }
    return list
  }

  async refresh(): Promise<void> {
    const { changed } = this.#candidate.election
    // Wait for two reads of etcd, since the first may have begun before this call.
    for (let reads = 0; reads < 2; reads++) await changed.wait(READ_MS, this.#term.lost)
  }

  view(): RootsView {
    const view = rootsView(this.#candidate.election)
    return this.#uncompacted === undefined
      ? view
      : { ...view, problems: [...view.problems, this.#uncompacted] }
  }

  settings(): KnownRoot[] {
    return listed(this.#candidate.election)
  }

  isEmptyStandby(name: string): boolean {
    // The record of a restarting root is from before it led.
    return (
      this.#named(name).isStoreEmpty === true &&
      !this.#candidate.election.state.restarting.has(name)
    )
  }

  health(): RootsHealth {
    return {
      ...healthOf(this.#candidate.election),
      isLeader: true,
      repairCount: this.#term.repairCount,
      isCompactionRefused: this.#uncompacted !== undefined,
    }
  }

  async move(name: string): Promise<RootsView> {
    const { election } = this.#candidate
    this.#named(name)
    if (name === this.#name) return this.view()
    const canWin = (): boolean =>
      election.state.live.has(name) && !election.state.restarting.has(name)
    if (election.state.restarting.has(name))
      await election.changed.until(canWin, RESTART_MS, this.#term.lost)
    this.#term.lost.throwIfAborted()
    if (election.state.restarting.has(name))
      throw new MeshError('MESH0120', `the root ${name} is still starting again`)
    if (!canWin())
      throw new MeshError('MESH0604', `the root ${name} is offline`, { hints: ['start it first'] })
    await election.handOver(name)
    return this.view()
  }

  async remove(name: string): Promise<RootsView> {
    const { election } = this.#candidate
    const root = this.#named(name)
    if (name === this.#name)
      throw new MeshError('MESH0604', `${name} is the leader`, {
        hints: ['let another root lead first: mesh root move NAME'],
      })
    using limit = deadline(
      this.#deps.clock,
      CALL_MS,
      () => new MeshError('MESH0117', 'etcd has not stored the removal yet'),
    )
    // The entry's flag outlasts the bounded removal list, and that list survives reuse of the root's name.
    const removal = {
      put: REMOVED_ROOTS_KEY,
      value: encodeRemovedRoots([...election.state.removed, root.instance]),
    }
    await raceWithAbort(
      this.#term.write([putKnownRoot({ ...root, isRemoved: true }), removal]),
      limit.signal,
    )
    await election.changed.until(() => !listed(election).some((one) => one.name === name), CALL_MS)
    return this.view()
  }

  #named(name: string): KnownRoot {
    const roots = listed(this.#candidate.election)
    const root = roots.find((one) => one.name === name)
    if (root !== undefined) return root
    throw new MeshError('MESH0601', `this mesh has no root ${JSON.stringify(name)}`, {
      hints: [`its roots are ${roots.map((one) => one.name).join(', ')}`],
    })
  }

  /** Compacts etcd's history periodically until the term is lost. */
  compactHistory(tasks: BackgroundTasks): void {
    const { election } = this.#candidate
    const { lost } = this.#term
    if (lost.aborted) return
    // Start at revision 1: that compaction removes nothing, but shows at once whether etcd permits compaction.
    let revision = 1
    const compact = async (): Promise<void> => {
      try {
        await this.#compact(revision)
      } finally {
        // After a restore, etcd may never reach the revision that has failed.
        revision = election.state.revision
      }
    }
    const task = tasks.start('etcd-compaction', compact, {
      everyMs: HISTORY_MS,
      backoff: { firstMs: HISTORY_MS, maxMs: HISTORY_MS },
    })
    lost.addEventListener('abort', () => task.stop())
  }

  async #compact(revision: number): Promise<void> {
    const { log } = this.#deps
    const reason = await this.#candidate.keyspace.client
      .call('KV/Compact', encode(set(proto.COMPACTION_REQUEST.revision, revision)), CALL_MS)
      .then(() => undefined, messageOf)
    // "Already compacted" counts as success.
    if (reason === undefined || reason.includes('has been compacted')) this.#uncompacted = undefined
    else if (!reason.includes('permission denied')) throw new MeshError('MESH0117', reason)
    else if (this.#uncompacted === undefined) {
      log.error({ reason }, 'etcd does not let this user compact its history')
      this.#uncompacted = `etcd does not let this user compact its history, which grows until etcd is full (${reason}); start etcd with --auto-compaction-retention=5m, and the roots with --etcd-compact=false`
    }
  }
}
