/**
 * The keys in etcd that each root reads several times a second.
 *
 * | key | value |
 * |---|---|
 * | `roots/leader` | the name of the leader, under its etcd lease |
 * | `roots/next` | the root that alone may win, for a few seconds |
 * | `roots/live/NAME` | nothing, under the etcd lease of that root; or `restarting`, for a while after it has handed over |
 * | `roots/known/NAME` | its addresses, version and settings |
 * | `roots/removed` | the instances that were removed |
 * | `roots/founder` | the instance that has brought the state in; absent while etcd has none |
 * | `roots/position` | the position of the state, which each write of a leader advances |
 */
import * as z from 'zod'
import { RootInfo } from '../../wire/trust/roots.ts'
import type { EtcdMutation, EtcdKeyspace, EtcdKeyValue } from './etcd-space.ts'
import { INITIAL_STATE_VERSION, StateVersion } from './position.ts'

export const ROOTS_PREFIX = 'roots'
export const FOUNDING_ROOT_KEY = `${ROOTS_PREFIX}/founder`
export const LEADER_KEY = `${ROOTS_PREFIX}/leader`
export const NEXT_LEADER_KEY = `${ROOTS_PREFIX}/next`
export const STATE_VERSION_KEY = `${ROOTS_PREFIX}/position`
export const REMOVED_ROOTS_KEY = `${ROOTS_PREFIX}/removed`
export const ROOT_RESTARTING_VALUE = 'restarting'
/** Timeout for an etcd call, short enough to renew the etcd lease at another etcd member in time. */
export const ETCD_TIMEOUT_MS = 1_000
/** Maximum number of removed roots remembered; the oldest is dropped. */
const REMOVED_ROOTS_MAX = 256

const Known = RootInfo.extend({
  version: z.string(),
  /** Distinguishes two data directories that use the same root name. */
  instance: z.string(),
  /** Digests of the mesh-wide settings that the root asks for. Entries of old releases have none. */
  settings: z.record(z.string(), z.string()).optional(),
  /** Whether the root's store had neither blobs nor pins when it became a standby. Entries of old releases do not say. */
  isStoreEmpty: z.boolean().optional(),
  isRemoved: z.boolean().optional(),
})
export type KnownRoot = z.infer<typeof Known>

const Instances = z.array(z.string())

export interface RootsState {
  readonly revision: number
  readonly leader: (EtcdKeyValue & { readonly name: string }) | undefined
  readonly next: string | undefined
  /** The etcd revision that created the key naming the designated next leader; 0 if that key is absent. */
  readonly nextAt: number
  readonly founder: string | undefined
  readonly position: StateVersion
  /** The etcd revision at which the state version was last written; 0 if no leader has written it. */
  readonly positionAt: number
  readonly removed: readonly string[]
  readonly known: readonly KnownRoot[]
  readonly live: ReadonlySet<string>
  /** Names of the live roots that have handed over leadership. They cannot be elected until they have restarted. */
  readonly restarting: ReadonlySet<string>
}

export const INITIAL_ROOTS_STATE: RootsState = {
  revision: 0,
  leader: undefined,
  next: undefined,
  nextAt: 0,
  founder: undefined,
  position: INITIAL_STATE_VERSION,
  positionAt: 0,
  removed: [],
  known: [],
  live: new Set(),
  restarting: new Set(),
}

/** Reads the election keys from etcd. Throws the errors of `EtcdKeyspace.read`. */
export async function readRoots(
  keyspace: EtcdKeyspace,
  limitMs = ETCD_TIMEOUT_MS,
): Promise<RootsState> {
  const { rows, revision } = await keyspace.read(`${ROOTS_PREFIX}/`, { limitMs })
  const at = (key: string): EtcdKeyValue | undefined => rows.find((row) => row.key === key)
  const below = (kind: string): EtcdKeyValue[] =>
    rows.filter(({ key }) => key.startsWith(`${ROOTS_PREFIX}/${kind}/`))
  const namesOf = (some: readonly EtcdKeyValue[]): Set<string> =>
    new Set(some.map(({ key }) => key.slice(key.lastIndexOf('/') + 1)))
  const [leader, next, position] = [at(LEADER_KEY), at(NEXT_LEADER_KEY), at(STATE_VERSION_KEY)]
  const founder = at(FOUNDING_ROOT_KEY)?.value.toString()
  const known = below('known').map((row) => parsed(Known, row))
  const removed = new Set([
    ...rows.flatMap((row) => (row.key === REMOVED_ROOTS_KEY ? parsed(Instances, row) : [])),
    ...known.flatMap(({ instance, isRemoved }) => (isRemoved === true ? instance : [])),
  ])
  // Ignore keys without an etcd lease: they come from a copy of etcd and would never expire.
  const live = below('live').filter(({ lease }) => lease !== 0)
  return {
    revision,
    leader: leader && { ...leader, name: String(leader.value) },
    next: next?.lease === 0 ? undefined : next?.value.toString(),
    nextAt: next?.createdAt ?? 0,
    founder,
    position: {
      ...(position ? parsed(StateVersion, position) : INITIAL_STATE_VERSION),
      founder: founder ?? '',
    },
    positionAt: position?.modifiedAt ?? 0,
    removed: [...removed],
    known,
    live: namesOf(live),
    restarting: namesOf(live.filter(({ value }) => String(value) === ROOT_RESTARTING_VALUE)),
  }
}

const parsed = <T>(schema: z.ZodType<T>, { value }: EtcdKeyValue): T =>
  schema.parse(JSON.parse(String(value)))

export const putKnownRoot = (root: KnownRoot): EtcdMutation => ({
  put: `${ROOTS_PREFIX}/known/${root.name}`,
  value: Buffer.from(JSON.stringify(root)),
})

export const encodeRemovedRoots = (instances: readonly string[]): Uint8Array =>
  Buffer.from(JSON.stringify(instances.slice(-REMOVED_ROOTS_MAX)))
