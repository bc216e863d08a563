/** Makes a root a candidate in the election of its mesh, and moves its state to etcd at the first start there. */
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { decodeTextOrThrow } from '../../base/text.ts'
import { isStoreEmpty } from '../../store/fs/store-contents.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { ROOTS_MAX, type EtcdLocation } from '../../wire/trust/roots.ts'
import type { Config } from '../config/config.ts'
import { ETCD_PREFIX_DEFAULT } from '../config/ha-settings.ts'
import { digestOfValue } from '../config/mesh-wide.ts'
import {
  identityOf,
  openIdentity,
  readPeerId,
  identityDirectory,
  writeIdentity,
  type Identity,
} from '../process/identity.ts'
import { packageVersion } from '../../io/package-version.ts'
import type { Documents } from '../state/documents.ts'
import { RestoreTracker } from '../state/restore-tracker.ts'
import { readAuthority } from '../trust/authority-key.ts'
import { requestedMeshSettings } from '../trust/own-settings.ts'
import { Election, removedRootError } from './election.ts'
import { EtcdClient, readSettingFile } from './etcd-client.ts'
import {
  etcdEnrollmentWriter,
  readEtcdEnrollment,
  removeEtcdEnrollment,
  type EtcdEnrollment,
} from './etcd-marker.ts'
import { EtcdKeyspace } from './etcd-space.ts'
import { writeSnapshot } from './etcd-state.ts'
import { hasLocalState, moveLocalState, withLocalSnapshot } from './local-state.ts'
import { rootAddressesOf } from './own-addresses.ts'
import {
  FOUNDING_ROOT_KEY,
  readRoots,
  INITIAL_ROOTS_STATE,
  type RootsState,
} from './roots-state.ts'
import { sharedFiles } from './shared-identity.ts'
import type { Term } from './term.ts'

/** Timeout for reaching etcd at the first start. Later starts wait indefinitely. */
const FIRST_READ_MS = 10_000
const RETRY_MS = 200
/** Minimum interval between writes of the last seen state version to the data directory, within one term. */
const REMEMBER_MS = 5_000
const KEY_CHARS_MIN = 32

interface CandidateDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
}

export interface ElectionCandidate extends AsyncDisposable {
  readonly identity: Identity
  readonly place: EtcdLocation
  readonly keyspace: EtcdKeyspace
  readonly election: Election
  /** Whether the store had neither blobs nor pins at the start. */
  readonly isStoreEmpty: boolean
  /** Finishes migrating local state to etcd. Call this after winning a term. */
  settle(term: Term): Promise<void>
  /** Records a rollback if this root won the election on an older state than it had seen before. */
  noteLoss(documents: Documents): Promise<void>
  /** Detaches the data directory from etcd. */
  leave(): Promise<void>
  /** Saves the election state before the process re-executes itself. Never rejects. */
  prepareRestart(): Promise<void>
}

/** Enters the election. The caller must hold the data directory's lock. Throws MESH0104, MESH0112, MESH0117, MESH0211 and MESH0604. */
export async function openCandidate(
  deps: CandidateDeps,
  config: Config,
): Promise<ElectionCandidate> {
  const { clock, random, log } = deps
  const { data, ha } = config
  const places = rootAddressesOf(clock, config)
  const before = readEtcdEnrollment(data)
  if (before?.isRemoved === true) throw removedRootError(config.name)
  const urls = [...(ha.urls.length > 0 ? ha.urls : (before?.urls ?? []))]
  const place = { urls, prefix: ha.prefix ?? before?.prefix ?? ETCD_PREFIX_DEFAULT }
  const identity = await identityFor(random, config)
  await using stack = new AsyncDisposableStack()
  const client = stack.use(new EtcdClient(clock, urls, ha.access))
  const keyspace = new EtcdKeyspace(
    { client, random },
    { prefix: place.prefix, seed: identity.seed },
  )
  const state = await firstRead(clock, keyspace, { isNeeded: before?.mayFound !== false })
  const instance = before?.instance ?? randomId(random, 'i')
  const marker: EtcdEnrollment = {
    ...before,
    v: 1,
    ...place,
    instance,
    mayFound: before?.mayFound ?? true,
    isRestarting: false,
  }
  const file = etcdEnrollmentWriter(data)
  const store = (): Promise<void> => file.write(marker)
  if (state.removed.includes(instance)) {
    await file.write({ ...marker, isRemoved: true })
    throw removedRootError(config.name)
  }
  const checkFounder = ({ founder }: RootsState): void => {
    if (!marker.mayFound || (founder ?? instance) === instance || !hasLocalState(data)) return
    throw new MeshError(
      'MESH0604',
      'etcd has a state of this mesh, and so has the data directory',
      {
        where: keyspace.prefix,
        hints: [
          `to use that of the directory, stop all roots and run: etcdctl del --prefix ${keyspace.prefix}`,
          'to use that in etcd, join with an empty directory: mesh token create --role root',
        ],
      },
    )
  }
  checkFounder(state)
  if (
    state.known.filter(({ name, isRemoved }) => name !== config.name && isRemoved !== true)
      .length >= ROOTS_MAX
  )
    throw new MeshError('MESH0211', `the mesh has ${ROOTS_MAX} roots, and that is the limit`, {
      hints: ['mesh root rm NAME'],
    })
  const finishMove = async (): Promise<void> => {
    if (hasLocalState(data)) {
      const aside = join(data, 'before-etcd')
      await moveLocalState(data, aside)
      log.info({ aside }, 'the state is in etcd now; the old copy can be deleted')
    }
    marker.mayFound = false
    await store()
  }
  await (state.founder === undefined ? store() : finishMove())
  const self = {
    name: config.name,
    places,
    version: packageVersion(),
    instance,
    settings: await settingDigests(config),
    isStoreEmpty: await isStoreEmpty(join(data, 'store')).catch(() => false),
  }
  const election = stack.use(
    new Election(
      { ...deps, keyspace },
      {
        self,
        etcdLeaseSeconds: ha.etcdLeaseSeconds,
        mayFound: marker.mayFound,
        seen: marker.seen,
        mayGoBack: before?.isRestarting !== true,
      },
      state,
    ),
  )
  const remember = async (change: Partial<EtcdEnrollment> = {}): Promise<void> => {
    const next = {
      ...marker,
      ...change,
      seen: election.seen,
      isRemoved: election.state.removed.includes(instance),
    }
    if (isDeepStrictEqual(next, marker)) return
    Object.assign(marker, next)
    await store().catch((error: unknown) =>
      log.warn({ err: error }, 'the position of the state was not stored'),
    )
  }
  const following = stack.use(follow(election, remember))
  const closing = stack.move()
  return {
    identity,
    place,
    keyspace,
    election,
    isStoreEmpty: self.isStoreEmpty,
    async noteLoss(documents) {
      const fromWallMs = election.wentBackTo?.atWallMs
      if (fromWallMs !== undefined)
        await new RestoreTracker(documents('restored')).begin({
          fromWallMs,
          toWallMs: clock.wallMs(),
        })
    },
    async leave() {
      await following[Symbol.asyncDispose]()
      await removeEtcdEnrollment(data)
    },
    prepareRestart: () => remember({ isRestarting: true }),
    async settle(term) {
      checkFounder(election.state)
      await term.begin()
      if (!term.rows.has(FOUNDING_ROOT_KEY)) {
        if (hasLocalState(data))
          await withLocalSnapshot(data, (local) =>
            writeSnapshot(term, { ...local, files: sharedFiles(local.files) }),
          )
        await term.write([{ put: FOUNDING_ROOT_KEY, value: Buffer.from(instance) }])
      }
      if (marker.mayFound) await finishMove()
    },
    [Symbol.asyncDispose]: () => closing.disposeAsync(),
  }
}

export async function settingDigests(
  config: Pick<Config, 'data' | 'meshWide'>,
): Promise<Record<string, string>> {
  const own = Object.entries(await requestedMeshSettings(config))
  return Object.fromEntries(own.map(([name, value]) => [name, digestOfValue(value)]))
}

/** Saves the election state through the callback at each new term, every few seconds, and on disposal. */
function follow(election: Election, remember: () => Promise<void>): AsyncDisposable {
  const ending = new AbortController()
  const run = async (): Promise<void> => {
    while (!ending.signal.aborted) {
      const { term } = election.seen
      await remember()
      await election.changed.until(() => election.seen.term !== term, REMEMBER_MS, ending.signal)
    }
    await remember()
  }
  const running = run()
  return {
    async [Symbol.asyncDispose]() {
      ending.abort()
      await running
    },
  }
}

async function firstRead(
  clock: Clock,
  keyspace: EtcdKeyspace,
  { isNeeded }: { readonly isNeeded: boolean },
): Promise<RootsState> {
  const endMs = clock.nowMs() + FIRST_READ_MS
  for (;;) {
    try {
      return await readRoots(keyspace)
    } catch (error) {
      if (!hasCode(error, 'MESH0117') || (isNeeded && clock.nowMs() > endMs)) throw error
      if (!isNeeded) return INITIAL_ROOTS_STATE
      await sleep(clock, RETRY_MS)
    }
  }
}

/** Returns the root's identity. Identically started roots, as in a StatefulSet, derive it from a shared key file. */
async function identityFor(random: Random, { data, ha: { keyFile } }: Config): Promise<Identity> {
  if (keyFile === undefined) return openIdentity({ random }, { directory: data })
  const text = decodeTextOrThrow(readSettingFile(keyFile), keyFile).trim()
  if (text.length < KEY_CHARS_MIN)
    throw new MeshError(
      'MESH0104',
      `the key of the roots has ${text.length} characters, and needs ${KEY_CHARS_MIN}`,
      {
        where: keyFile,
        hints: ['make one: openssl rand -hex 32'],
      },
    )
  const identity = identityOf(new Uint8Array(Buffer.from(sha256(text), 'hex')))
  const own = await readPeerId(identityDirectory(data))
  if (own === identity.peerId) return identity
  if (own !== undefined && (await readAuthority(identityDirectory(data))) !== undefined)
    throw new MeshError('MESH0104', 'this root has another key than --root-key-file gives', {
      where: keyFile,
      hints: ['leave the setting out: it is for new meshes'],
    })
  await writeIdentity(data, identity.seed)
  return identity
}
