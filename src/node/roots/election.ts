/**
 * Elects the leader among the roots of a mesh. Each root renews an etcd lease and reads the keys of roots-state.ts. Every write
 * of a leader is conditional on its term, so safety depends on no clock. A root does not stand for election on a state
 * that is older than one that it has seen.
 */
import { isDeepStrictEqual } from 'node:util'
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import type { Random } from '../../base/random.ts'
import { encode, set } from '../../gateway/grpc/protobuf.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type * as m from './etcd-messages.ts'
import type { EtcdMutation, EtcdKeyspace } from './etcd-space.ts'
import { EtcdLeaseRenewer } from './etcd-lease-renewer.ts'
import { isBehind, INITIAL_STATE_VERSION, type StateVersion } from './position.ts'
import {
  ETCD_TIMEOUT_MS,
  putKnownRoot,
  LEADER_KEY,
  NEXT_LEADER_KEY,
  STATE_VERSION_KEY,
  readRoots,
  ROOT_RESTARTING_VALUE,
  ROOTS_PREFIX,
  type KnownRoot,
  type RootsState,
} from './roots-state.ts'
import { Term } from './term.ts'
import * as proto from './etcd-fields.ts'

/** Poll interval of a standby. Shorter than the leader's, since a planned handover waits for it. */
const TICK_MS = 200
const LEADER_TICK_MS = 400
const HAND_OVER_MS = 5_000
/** After a planned handover, only the root chosen as the next leader can be elected for this long. */
const NEXT_SECONDS = 3
/** How long a former leader counts as restarting after a handover. On a busy machine this outlasts its etcd lease. */
const RESTART_SECONDS = 20
/** How long etcd must fail before it is reported, since brief failures are normal during etcd's own elections. */
const UNTOLD_MS = 2_000
/** Time, in etcd lease periods, to wait for a running leader to repair etcd's state after finding it rolled back. */
export const ROLLBACK_WAIT_ETCD_LEASES = 2

interface ElectionDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly keyspace: EtcdKeyspace
}

interface ElectionOptions {
  readonly self: KnownRoot
  readonly etcdLeaseSeconds: number
  /** Whether this root may win while etcd is empty, and then seed it with its local state. */
  readonly mayFound: boolean
  /** The latest state version that an earlier process of this root has seen. */
  readonly seen?: StateVersion | undefined
  /** Whether to accept rolled-back state found at startup. Set if a user or service manager started the process. */
  readonly mayGoBack?: boolean
}

export class Election implements AsyncDisposable {
  /** The election state as last read from etcd. */
  state: RootsState
  /** Signalled after each read of the election state from etcd. */
  readonly changed: ConditionVariable
  /** Resolves with the one term that this process can win. */
  readonly won: Promise<Term>
  /** Resolves with the reason why this root cannot go on. */
  readonly failed: Promise<unknown>
  /** The version of the rolled-back state on which this root won the election, if any. */
  wentBackTo: StateVersion | undefined
  readonly #deps: ElectionDeps
  #options: ElectionOptions
  readonly #winning = Promise.withResolvers<Term>()
  readonly #lifetime = new AbortController()
  readonly #running: Promise<unknown>
  #term: Term | undefined
  #seen: StateVersion
  /** The list of roots in the latest state version that this root has seen. */
  #known: readonly KnownRoot[] = []
  #mayGoBack: boolean
  #behindSinceMs: number | undefined
  #etcdLease: number | undefined
  #etcdLeaseRenewer: EtcdLeaseRenewer | undefined
  #isLive = false
  #renewedAtMs = -Infinity
  readonly #failures = new Map<'tick' | 'write', { error: unknown; readonly sinceMs: number }>()

  constructor(deps: ElectionDeps, options: ElectionOptions, state: RootsState) {
    this.#deps = deps
    this.#options = options
    this.state = state
    this.#seen = options.seen ?? INITIAL_STATE_VERSION
    this.#mayGoBack = options.mayGoBack ?? false
    this.changed = new ConditionVariable(deps.clock)
    this.won = this.#winning.promise
    this.#running = this.#run().catch((error: unknown) => error)
    this.failed = this.#running.then((error) => error ?? new Promise(() => undefined))
  }

  /** The latest state version that this root has read or written. */
  get seen(): StateVersion {
    const written = this.#term?.position
    return written !== undefined && isBehind(this.#seen, written) ? written : this.#seen
  }

  /** Whether the last read from etcd returned an older state than this root had seen before. */
  get isBehind(): boolean {
    return this.#behindSinceMs !== undefined
  }

  /** Updates the mesh-wide settings that this root requests in its etcd entry. */
  announce(settings: KnownRoot['settings']): void {
    this.#options = { ...this.#options, self: { ...this.#options.self, settings } }
  }

  /** Why etcd cannot be used now. */
  get problem(): string | undefined {
    const nowMs = this.#deps.clock.nowMs()
    const { error } =
      this.#failures.values().find(({ sinceMs }) => nowMs - sinceMs >= UNTOLD_MS) ?? {}
    if (error instanceof MeshError) return [error.message, ...error.hints].join('; ')
    const { position, leader } = this.state
    if (this.#term !== undefined) return undefined
    if (this.isBehind && position.founder !== '')
      return `etcd has gone back to its state of ${new Date(position.atWallMs).toISOString()}, and lacks confirmed changes up to ${new Date(this.seen.atWallMs).toISOString()}; unless a running leader writes them back, restore a later snapshot, or restart a root to go on without them`
    if (leader?.lease === 0)
      return `this etcd was copied from another one while ${leader.name} was the leader there; start that root on this etcd, or stop it and run etcdctl del ${this.#deps.keyspace.prefix}${LEADER_KEY}`
    return undefined
  }

  async #run(): Promise<void> {
    const { signal } = this.#lifetime
    const pause = new ConditionVariable(this.#deps.clock)
    while (!signal.aborted) {
      this.#etcdLeaseRenewer?.beat()
      try {
        await this.#tick()
        this.#note('tick', undefined)
      } catch (error) {
        if (!hasCode(error, 'MESH0117')) throw error
        this.#note('tick', error)
        // A restored etcd may have lost this etcd lease, which only a renewal finds out.
        this.#renewedAtMs = -Infinity
      }
      await pause.wait(
        this.#term === undefined || this.#failures.size > 0 ? TICK_MS : LEADER_TICK_MS,
        signal,
      )
    }
  }

  #note(kind: 'tick' | 'write', error: unknown): void {
    const { clock, log } = this.#deps
    const known = this.#failures.get(kind)
    if (error === undefined) {
      if (this.#failures.delete(kind) && this.#failures.size === 0) log.info('etcd answers again')
    } else if (known !== undefined) known.error = error
    else {
      if (this.#failures.size === 0) log.warn({ reason: messageOf(error) }, 'a call of etcd failed')
      this.#failures.set(kind, { error, sinceMs: clock.nowMs() })
    }
  }

  async #tick(): Promise<void> {
    const { keyspace } = this.#deps
    const { self } = this.#options
    await this.#renew()
    // Note the state version before reading, so that a concurrent write does not make the response look stale.
    const before = this.#term?.position ?? this.#seen
    const state = await readRoots(keyspace)
    this.#observe(state, before)
    const { leader } = state
    if (
      this.#term === undefined &&
      leader !== undefined &&
      leader.lease === this.#etcdLease &&
      this.#acceptsState()
    )
      this.#win(leader.lease)
    this.changed.ring()
    const term = this.#term
    if (term !== undefined) {
      if (this.isBehind || !term.holdsKeyIn(state)) void term.check()
      if (term.isActive && (this.isBehind || term.holdsKeyIn(state))) await this.#register()
      return
    }
    // A leader key with our name is stale: this process holds the data directory, so the earlier one has exited.
    if (leader?.name === self.name)
      await keyspace.write(
        [[LEADER_KEY, 'createdAt', leader.createdAt]],
        [{ delete: LEADER_KEY }],
        ETCD_TIMEOUT_MS,
      )
    if (await this.#stand(await this.#register())) await this.#tick()
  }

  #observe(state: RootsState, before: StateVersion): void {
    const { clock, log } = this.#deps
    const { self } = this.#options
    this.state = state
    if (state.removed.includes(self.instance)) throw removedRootError(self.name)
    const listed = state.known.find(({ name }) => name === self.name)
    if (!state.live.has(self.name) || !isDeepStrictEqual(listed?.settings, self.settings))
      this.#isLive = false
    if (isBehind(state.position, before)) {
      if (!this.isBehind)
        log.warn({ found: state.position, seen: before }, 'etcd has gone back to an older state')
      this.#behindSinceMs ??= clock.nowMs()
      return
    }
    checkName(self, state)
    this.#behindSinceMs = undefined
    this.#mayGoBack = false
    this.#seen = state.position
    this.#known = state.known
  }

  #acceptsState(): boolean {
    const { mayFound, etcdLeaseSeconds } = this.#options
    const hasState = this.state.founder !== undefined
    if (this.#behindSinceMs === undefined) return hasState || mayFound
    const waitedMs = this.#deps.clock.nowMs() - this.#behindSinceMs
    return (
      hasState && this.#mayGoBack && waitedMs >= ROLLBACK_WAIT_ETCD_LEASES * etcdLeaseSeconds * 1000
    )
  }

  /** Stands for election. Returns true if this root created the leader key. */
  async #stand(etcdLease: number): Promise<boolean> {
    const { name } = this.#options.self
    const { leader, next = name, nextAt, positionAt } = this.state
    if (
      leader !== undefined ||
      next !== name ||
      !this.#acceptsState() ||
      this.#lifetime.signal.aborted
    )
      return false
    const conditions: m.TxnCondition[] = [
      [LEADER_KEY, 'createdAt', 0],
      [NEXT_LEADER_KEY, 'createdAt', nextAt],
      [STATE_VERSION_KEY, 'modifiedAt', positionAt],
    ]
    const changes = [
      { put: LEADER_KEY, value: Buffer.from(name), lease: etcdLease },
      { delete: NEXT_LEADER_KEY },
    ]
    return (await this.#deps.keyspace.write(conditions, changes, ETCD_TIMEOUT_MS)) !== undefined
  }

  async #renew(): Promise<void> {
    const { clock, keyspace } = this.#deps
    const nowMs = clock.nowMs()
    if (
      this.#etcdLease === undefined ||
      nowMs - this.#renewedAtMs < (this.#options.etcdLeaseSeconds * 1000) / 8
    )
      return
    const answer = await keyspace.client.call(
      'Lease/LeaseKeepAlive',
      encode(set(proto.LEASE_KEEP_ALIVE_REQUEST.id, this.#etcdLease)),
      ETCD_TIMEOUT_MS,
    )
    this.#renewedAtMs = nowMs
    if (answer.get(proto.LEASE_KEEP_ALIVE_RESPONSE.ttl) > 0) return
    this.#etcdLease = undefined
    this.#isLive = false
  }

  async #register(): Promise<number> {
    const { self, etcdLeaseSeconds } = this.#options
    const etcdLease = (this.#etcdLease ??= await this.#grant(etcdLeaseSeconds))
    this.#etcdLeaseRenewer?.follow(etcdLease)
    if (this.#isLive) return etcdLease
    const live = {
      put: `${ROOTS_PREFIX}/live/${self.name}`,
      value: new Uint8Array(),
      lease: etcdLease,
    }
    await this.#deps.keyspace.write([], [putKnownRoot(self), live], ETCD_TIMEOUT_MS)
    this.#isLive = true
    return etcdLease
  }

  /** Grants an etcd lease with an ID chosen here, since etcd's 64-bit IDs do not fit into a number. */
  async #grant(ttlSeconds: number): Promise<number> {
    const { random, keyspace } = this.#deps
    const id = Buffer.from(random.bytes(6)).readUIntBE(0, 6) + 1
    const request = encode(
      set(proto.LEASE_GRANT_REQUEST.ttl, ttlSeconds),
      set(proto.LEASE_GRANT_REQUEST.id, id),
    )
    await keyspace.client.call('Lease/LeaseGrant', request, ETCD_TIMEOUT_MS)
    return id
  }

  /** Revokes an etcd lease. Errors are ignored, since it expires anyway. */
  async #revoke(etcdLease: number): Promise<void> {
    await this.#deps.keyspace.client
      .call(
        'Lease/LeaseRevoke',
        encode(set(proto.LEASE_REVOKE_REQUEST.id, etcdLease)),
        ETCD_TIMEOUT_MS,
      )
      .catch(() => undefined)
  }

  #win(etcdLease: number): void {
    const { log, keyspace } = this.#deps
    this.#options = { ...this.#options, self: { ...this.#options.self, isStoreEmpty: false } }
    this.#etcdLeaseRenewer = new EtcdLeaseRenewer(log, keyspace.client, etcdLease)
    if (this.isBehind) this.wentBackTo = this.state.position
    this.#term = new Term(
      {
        ...this.#deps,
        etcdLease: () => this.#etcdLease,
        known: () => this.#known,
        onTry: (error) => this.#note('write', error),
      },
      this.state,
      { name: this.#options.self.name, seen: this.#seen },
    )
    this.#winning.resolve(this.#term)
  }

  /** Ends the term and reserves the next one for the root `name`. Throws MESH0117, or MESH0116 if already deposed. */
  async handOver(name: string): Promise<void> {
    const changes = async (): Promise<EtcdMutation[]> => [
      {
        put: `${ROOTS_PREFIX}/live/${this.#options.self.name}`,
        value: Buffer.from(ROOT_RESTARTING_VALUE),
        lease: await this.#grant(RESTART_SECONDS),
      },
      { put: NEXT_LEADER_KEY, value: Buffer.from(name), lease: await this.#grant(NEXT_SECONDS) },
    ]
    const late = (): Error =>
      new MeshError('MESH0117', this.problem ?? 'etcd has not stored the hand-over in time')
    using limit = deadline(this.#deps.clock, HAND_OVER_MS, late)
    await raceWithAbort((await this.won).resign(changes, limit.signal), limit.signal)
  }

  /** Leaves the election. Another root can win at once. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#lifetime.abort()
    this.#term?.lose()
    await Promise.all([this.#running, this.#etcdLeaseRenewer?.[Symbol.asyncDispose]()])
    if (this.#etcdLease !== undefined) await this.#revoke(this.#etcdLease)
    this.#etcdLease = undefined
  }
}

export const removedRootError = (name: string): MeshError =>
  new MeshError('MESH0113', `the root ${name} was removed from its mesh`, {
    hints: ['delete its data directory, which has the keys of the mesh'],
  })

function checkName(self: KnownRoot, { known, live }: RootsState): void {
  const listed = known.find(({ name }) => name === self.name)
  if (listed !== undefined && listed.instance !== self.instance && live.has(self.name))
    throw new MeshError('MESH0115', `another root with the name ${self.name} is running`, {
      hints: [
        'give this one another name: --name NAME',
        'if the other one has just ended, start this one again in a few seconds',
      ],
    })
}
