/**
 * A leader's right to write the state, from its election until another root may have won one.
 *
 * Writes are serialized. Each is conditional on the leader key and on the previous write, so it applies at most once
 * and only on top of all confirmed writes. The term keeps a copy of the state. If etcd is rolled back, the term retakes
 * the leader key and restores that copy before it confirms further writes.
 */
import { isDeepStrictEqual } from 'node:util'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import { SET_ROWS_PREFIX } from '../state/durable-state.ts'
import type { EtcdMutation, EtcdKeyspace } from './etcd-space.ts'
import { isBehind, type StateVersion } from './position.ts'
import {
  FOUNDING_ROOT_KEY,
  putKnownRoot,
  LEADER_KEY,
  NEXT_LEADER_KEY,
  STATE_VERSION_KEY,
  readRoots,
  REMOVED_ROOTS_KEY,
  ROOTS_PREFIX,
  type KnownRoot,
  type RootsState,
} from './roots-state.ts'

export const ETCD_LOG_NAMES = ['journal', 'members', 'files'] as const
export type StateRows = ReadonlyMap<string, Uint8Array>

const WRITE_MS = 5_000
const READ_MS = 30_000
const RETRY_MS = 200
/** By default etcd refuses a transaction of more than 128 changes, or of 1.5 MiB. */
const TXN_CHANGES = 100
const TXN_BYTES = 1024 * 1024

/** Reads all state keys at `revision` (default: current). Throws the errors of `EtcdKeyspace.read`. */
export async function readState(
  keyspace: EtcdKeyspace,
  revision = 0,
): Promise<Map<string, Uint8Array>> {
  const starts = [
    ...ETCD_LOG_NAMES.map((name) => `${name}/`),
    SET_ROWS_PREFIX,
    FOUNDING_ROOT_KEY,
    REMOVED_ROOTS_KEY,
  ]
  const ranges = await Promise.all(
    starts.map((start) => keyspace.read(start, { limitMs: READ_MS, revision })),
  )
  return new Map(ranges.flatMap(({ rows }) => rows.map(({ key, value }) => [key, value])))
}

interface TermDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly keyspace: EtcdKeyspace
  readonly etcdLease: () => number | undefined
  /** Returns the roots as they were listed before etcd was rolled back. */
  readonly known: () => readonly KnownRoot[]
  /** Called with the error of each try to write, or with undefined after a success. */
  readonly onTry: (error: unknown) => void
}

export class Term {
  /** The term number, higher than that of every earlier term. */
  readonly number: number
  /** Number of times that the state was restored after a rollback of etcd. */
  repairCount = 0
  readonly #deps: TermDeps
  readonly #name: string
  readonly #ordinal: number
  readonly #lost = new AbortController()
  #rows = new Map<string, Uint8Array>()
  #position: StateVersion
  /** The etcd revisions of the state version key and the leader key. A write succeeds only if both are unchanged. */
  #positionAt: number
  #leaderAt: number
  #hasResigned = false
  readonly #queue = new SerialQueue()
  #checking: Promise<void> | undefined

  /** `won` is the election state in which this root became leader. */
  constructor(
    deps: TermDeps,
    won: RootsState,
    { name, seen }: { readonly name: string; readonly seen: StateVersion },
  ) {
    this.#deps = deps
    this.#name = name
    this.#position = won.position
    this.#positionAt = won.positionAt
    this.#leaderAt = won.leader?.createdAt ?? 0
    // Old releases used the leader key's etcd revision as their term, and members remember it, so this term must be at least that.
    this.number = Math.max(this.#leaderAt, won.position.announced + 1, seen.announced + 1)
    this.#ordinal = Math.max(won.position.term, seen.term) + 1
  }

  get lost(): AbortSignal {
    return this.#lost.signal
  }
  get isActive(): boolean {
    return !this.#hasResigned && !this.lost.aborted
  }
  /** The leader's in-memory copy of the state in etcd, including all confirmed writes. */
  get rows(): StateRows {
    return this.#rows
  }
  get position(): StateVersion {
    return this.#position
  }

  /** Loads the state from etcd. Call once, before any write. Throws MESH0116 and the errors of `readState`. */
  async begin(): Promise<void> {
    this.#rows = await readState(this.#deps.keyspace)
    // This write fails if etcd was rolled back during the read.
    await this.write([])
  }

  lose(): void {
    this.#lost.abort(new MeshError('MESH0116', `${this.#name} is no longer the leader`))
  }

  holdsKeyIn({ leader }: RootsState): boolean {
    return leader?.createdAt === this.#leaderAt && leader.name === this.#name && leader.lease !== 0
  }

  /** Repeats the write until it is durable. Throws MESH0116 once the term is lost. */
  write(changes: readonly EtcdMutation[]): Promise<void> {
    return this.#queue.run(async () => {
      const next = this.#positionAfter(changes)
      let isFirst = true
      await this.#repeat(async () => {
        if (!isFirst && (await this.#reconcile(next))) return true
        isFirst = false
        return this.#commit([...changes, positionChange(next)])
      })
      this.#position = next
      for (const change of changes) this.#apply(change)
    })
  }

  /**
   * Atomically releases the leader key and applies the changes, provided that etcd has all confirmed writes. Does not
   * retry, and does nothing if `signal` aborts while queued. Throws MESH0116 and MESH0117.
   */
  resign(changes: () => Promise<readonly EtcdMutation[]>, signal: AbortSignal): Promise<void> {
    return this.#queue.run(async () => {
      this.lost.throwIfAborted()
      await this.#reconcile()
      signal.throwIfAborted()
      const last = [...(await changes()), { delete: LEADER_KEY }]
      // Advance the state version, so that this root recognizes any etcd snapshot from its own term as outdated.
      const next = this.#positionAfter(last)
      if (!last.some((one) => 'delete' in one && one.delete === STATE_VERSION_KEY))
        last.push(positionChange(next))
      if (!(await this.#commit(last))) throw changedMeanwhile()
      this.#position = next
      this.#hasResigned = true
    })
  }

  /** Resolves when etcd has all confirmed writes, or the term is lost. */
  check(): Promise<void> {
    return (this.#checking ??= this.#queue
      .run(() => this.#repeat(() => this.#reconcile().then(() => true)))
      .catch((error: unknown) => {
        if (!this.lost.aborted)
          this.#deps.log.error({ err: error }, 'the state in etcd cannot be read')
        this.lose()
      })
      .finally(() => (this.#checking = undefined)))
  }

  async #repeat(attempt: () => Promise<boolean>): Promise<void> {
    const { clock, onTry } = this.#deps
    for (;;) {
      this.lost.throwIfAborted()
      try {
        if (await attempt()) return onTry(undefined)
      } catch (error) {
        if (!hasCode(error, 'MESH0117')) throw error
        onTry(error)
        await new ConditionVariable(clock).wait(RETRY_MS, this.lost)
      }
    }
  }

  #positionAfter(changes: readonly EtcdMutation[]): StateVersion {
    const { term, count } = this.#position
    let { founder } = this.#position
    for (const change of changes)
      if ('put' in change && change.put === FOUNDING_ROOT_KEY)
        founder = Buffer.from(change.value).toString()
    return {
      founder,
      term: this.#ordinal,
      announced: this.number,
      count: term === this.#ordinal ? count + 1 : 0,
      atWallMs: this.#deps.clock.wallMs(),
    }
  }

  /** Attempts one conditional write, and returns whether the conditions held. */
  async #commit(changes: readonly EtcdMutation[]): Promise<boolean> {
    const revision = await this.#deps.keyspace.write(
      [
        [LEADER_KEY, 'createdAt', this.#leaderAt],
        [STATE_VERSION_KEY, 'modifiedAt', this.#positionAt],
      ],
      changes,
      WRITE_MS,
    )
    this.#positionAt = revision ?? this.#positionAt
    return revision !== undefined
  }

  #apply(change: EtcdMutation): void {
    const rows = this.#rows
    if ('put' in change) {
      // Do not cache the list of roots: each root also writes its own entry, so the copy could be stale.
      if (!change.put.startsWith(`${ROOTS_PREFIX}/known/`)) rows.set(change.put, change.value)
    } else if (change.end === undefined) rows.delete(change.delete)
    else
      for (const key of rows.keys()) if (key >= change.delete && key < change.end) rows.delete(key)
  }

  /** Repairs etcd if it differs from the leader's state. Returns true if the write of version `tried` took effect. */
  async #reconcile(tried?: StateVersion): Promise<boolean> {
    const state = await readRoots(this.#deps.keyspace)
    const hasBegun = this.#position.term === this.#ordinal
    if (hasBegun && this.isActive && isBehind(state.position, this.#position)) {
      await this.#repair(state)
      return false
    }
    const isWritten = isDeepStrictEqual(state.position, tried)
    if (
      !this.holdsKeyIn(state) ||
      !(isWritten || isDeepStrictEqual(state.position, this.#position))
    )
      this.lose()
    this.lost.throwIfAborted()
    this.#positionAt = state.positionAt
    return isWritten
  }

  /** Restores the state after an etcd rollback. The version is written last, so no standby adopts a partial repair. */
  async #repair(found: RootsState): Promise<void> {
    const { log, keyspace, known } = this.#deps
    const etcdLease = this.#deps.etcdLease()
    if (etcdLease === undefined) throw changedMeanwhile()
    const step = async (
      changes: readonly EtcdMutation[],
      position = found.position,
    ): Promise<void> => {
      this.lost.throwIfAborted()
      if (!(await this.#commit([...changes, positionChange(position)]))) throw changedMeanwhile()
    }
    const own = { value: Buffer.from(this.#name), lease: etcdLease }
    this.#leaderAt = found.leader?.createdAt ?? 0
    this.#positionAt = found.positionAt
    // Recreate the leader key, which fences off any root that was elected on the rolled-back state.
    await step([{ delete: LEADER_KEY }, { put: NEXT_LEADER_KEY, ...own }])
    this.#leaderAt = 0
    await step([{ put: LEADER_KEY, ...own }, { delete: NEXT_LEADER_KEY }])
    this.#leaderAt = this.#positionAt
    const changes = changesBetween(await readState(keyspace), this.#rows)
    for (const some of transactionsOf([...changes, ...known().map(putKnownRoot)])) await step(some)
    await step([], this.#position)
    this.repairCount++
    log.warn(
      { found: found.position, position: this.#position, keys: changes.length },
      'etcd had gone back to an older state, and the current one was written again',
    )
  }
}

const positionChange = (position: StateVersion): EtcdMutation => ({
  put: STATE_VERSION_KEY,
  value: Buffer.from(JSON.stringify(position)),
})

const changedMeanwhile = (): MeshError =>
  new MeshError(
    'MESH0117',
    'the state in etcd was replaced, and the leader has not written its own back yet',
  )

/** Returns the writes that turn `stored` into `wanted`, ordered so that an interruption leaves the logs readable. */
function changesBetween(stored: StateRows, wanted: StateRows): EtcdMutation[] {
  const rankOf = (key: string): number =>
    key === FOUNDING_ROOT_KEY ? 2 : Number(key.includes('/head/'))
  const puts = [...wanted]
    .filter(([key, value]) => {
      const old = stored.get(key)
      return old === undefined || Buffer.compare(old, value) !== 0
    })
    .toSorted(([a], [b]) => rankOf(a) - rankOf(b))
  const stale = [...stored.keys()]
    .filter((key) => !wanted.has(key))
    .toReversed()
    .toSorted((a, b) => rankOf(b) - rankOf(a))
  return [...puts.map(([put, value]) => ({ put, value })), ...stale.map((key) => ({ delete: key }))]
}

export function* transactionsOf(changes: readonly EtcdMutation[]): Generator<EtcdMutation[]> {
  const some: EtcdMutation[] = []
  let bytes = 0
  for (const change of changes) {
    const size = 'put' in change ? change.value.byteLength : 0
    if (some.length === TXN_CHANGES || (some.length > 0 && bytes + size > TXN_BYTES)) {
      yield some.splice(0)
      bytes = 0
    }
    some.push(change)
    bytes += size
  }
  yield some
}
