/**
 * Elects the leader among the roots of a mesh. Each root renews a lease and reads these keys, several times a second:
 *
 * | key | value |
 * |---|---|
 * | `roots/leader` | the name of the leader, under its lease; the revision of its creation is the term |
 * | `roots/next` | the root that alone may win, for a few seconds |
 * | `roots/live/NAME` | nothing, under the lease of that root; or `restarting`, for a while after it has handed over |
 * | `roots/known/NAME` | its addresses and version |
 * | `roots/founder` | the instance that has brought the state in; absent while etcd has none |
 *
 * Every write of a leader is conditional on its term, so safety depends on no clock.
 */
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { encode, set } from '../../gateway/grpc/protobuf.ts'
import { Alarm } from '../../io/async/alarm.ts'
import { RootInfo } from '../../wire/roots.ts'
import type { Term } from './etcd-log.ts'
import * as m from './etcd-messages.ts'
import type { Change, Condition, EtcdSpace, Row } from './etcd-space.ts'
import { LeaseGuard } from './lease-guard.ts'

export const ROOTS = 'roots'
export const FOUNDER = `${ROOTS}/founder`
const LEADER = `${ROOTS}/leader`
const NEXT = `${ROOTS}/next`
const RESTARTING = 'restarting'
/** A standby looks more often, since a planned move waits for it. */
const TICK_MS = 200
const LEADER_TICK_MS = 400
/** A member of etcd that is slower is given up, so that the next one can renew the lease in time. */
const CALL_MS = 1_000
const WRITE_MS = 5_000
/** So long the other roots leave the election to the one that was named. */
const NEXT_SECONDS = 3
/** A root that has handed over counts as restarting for this long. On a busy machine that outlasts its own lease. */
const RESTART_SECONDS = 20
/** Shorter failures are the normal course of an election in etcd. */
const UNTOLD_MS = 2_000

const Known = RootInfo.extend({
  version: z.string(),
  /** This id tells two data directories with one name apart. */
  instance: z.string(),
  isRemoved: z.boolean().optional(),
})
export type KnownRoot = z.infer<typeof Known>

export interface RootsState {
  readonly revision: number
  readonly leader: (Row & { readonly name: string }) | undefined
  readonly next: string | undefined
  readonly founder: string | undefined
  readonly known: readonly KnownRoot[]
  readonly live: ReadonlySet<string>
  /** The live roots that have handed over. They cannot win before they have started again. */
  readonly restarting: ReadonlySet<string>
}

/** The state before the first read. */
export const UNREAD_ROOTS: RootsState = {
  revision: 0,
  leader: undefined,
  next: undefined,
  founder: undefined,
  known: [],
  live: new Set(),
  restarting: new Set(),
}

/** Throws what `EtcdSpace.read` throws. */
export async function readRoots(space: EtcdSpace, limitMs = CALL_MS): Promise<RootsState> {
  const { rows, revision } = await space.read(`${ROOTS}/`, { limitMs })
  const at = (key: string): Row | undefined => rows.find((row) => row.key === key)
  const below = (kind: string): Row[] =>
    rows.filter(({ key }) => key.startsWith(`${ROOTS}/${kind}/`))
  const namesOf = (some: readonly Row[]): Set<string> =>
    new Set(some.map(({ key }) => key.slice(key.lastIndexOf('/') + 1)))
  const leader = at(LEADER)
  return {
    revision,
    leader: leader && { ...leader, name: String(leader.value) },
    next: at(NEXT)?.value.toString(),
    founder: at(FOUNDER)?.value.toString(),
    known: below('known').map(({ value }) => Known.parse(JSON.parse(String(value)))),
    live: namesOf(below('live')),
    restarting: namesOf(below('live').filter(({ value }) => String(value) === RESTARTING)),
  }
}

export const knownChange = (root: KnownRoot): Change => ({
  put: `${ROOTS}/known/${root.name}`,
  value: Buffer.from(JSON.stringify(root)),
})

interface ElectionDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly space: EtcdSpace
}

interface ElectionOptions {
  readonly self: KnownRoot
  readonly leaseSeconds: number
  /** This root may win although etcd has no state, which it then brings in. */
  readonly mayFound: boolean
}

export class Election implements AsyncDisposable {
  /** As last read. */
  state: RootsState
  /** Rings after each read. */
  readonly changed: Alarm
  /** Resolves with the one term that this process can win. */
  readonly won: Promise<Term>
  /** Resolves with the reason why this root cannot go on. */
  readonly failed: Promise<unknown>
  readonly #deps: ElectionDeps
  readonly #options: ElectionOptions
  readonly #winning = Promise.withResolvers<Term>()
  readonly #lost = new AbortController()
  readonly #lifetime = new AbortController()
  readonly #running: Promise<unknown>
  /** The revision that created the leader's key, while that is this root's. */
  #term: number | undefined
  #lease: number | undefined
  #guard: LeaseGuard | undefined
  #isLive = false
  #renewedAtMs = -Infinity
  readonly #failures = new Map<'tick' | 'write', { error: unknown; readonly sinceMs: number }>()

  constructor(deps: ElectionDeps, options: ElectionOptions, state: RootsState) {
    this.#deps = deps
    this.#options = options
    this.state = state
    this.changed = new Alarm(deps.clock)
    this.won = this.#winning.promise
    this.#running = this.#run().catch((error: unknown) => error)
    this.failed = this.#running.then((error) => error ?? new Promise(() => undefined))
  }

  /** Why etcd cannot be used now. */
  get problem(): string | undefined {
    const nowMs = this.#deps.clock.nowMs()
    const { error } =
      this.#failures.values().find(({ sinceMs }) => nowMs - sinceMs >= UNTOLD_MS) ?? {}
    return error instanceof MeshError ? [error.message, ...error.hints].join('; ') : undefined
  }

  async #run(): Promise<void> {
    const { signal } = this.#lifetime
    const pause = new Alarm(this.#deps.clock)
    while (!signal.aborted) {
      this.#guard?.beat()
      try {
        await this.#tick()
        this.#note('tick', undefined)
      } catch (error) {
        if (!hasCode(error, 'MESH0117')) throw error
        this.#note('tick', error)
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
    const { space } = this.#deps
    const { self, mayFound } = this.#options
    await this.#renew()
    const { leader, next, founder, known, live } = (this.state = await readRoots(space))
    const own = known.find(({ name }) => name === self.name)
    checkListed(self, own, live.has(self.name))
    const isLeader = leader !== undefined && leader.lease === this.#lease
    if (this.#term !== undefined && leader?.createdAt !== this.#term) this.#lose()
    else if (isLeader && this.#term === undefined) this.#win(leader)
    this.changed.ring()
    if (this.#term !== undefined) return
    // This process holds the data directory, so an earlier one of this root has ended.
    if (leader?.name === self.name) await this.#revoke(leader.lease)
    const lease = await this.#register()
    const mayWin =
      leader === undefined &&
      (next ?? self.name) === self.name &&
      (mayFound || founder !== undefined)
    if (!mayWin || this.#lifetime.signal.aborted) return
    const conditions: Condition[] =
      next === undefined
        ? [
            [LEADER, 0],
            [NEXT, 0],
          ]
        : [[LEADER, 0]]
    const changes = [{ put: LEADER, value: Buffer.from(self.name), lease }, { delete: NEXT }]
    if (await space.write(conditions, changes, CALL_MS)) await this.#tick()
  }

  async #renew(): Promise<void> {
    const { clock, space } = this.#deps
    const nowMs = clock.nowMs()
    if (
      this.#lease === undefined ||
      nowMs - this.#renewedAtMs < (this.#options.leaseSeconds * 1000) / 8
    )
      return
    const answer = await space.client.call(
      'Lease/LeaseKeepAlive',
      encode(set(m.LEASE.id, this.#lease)),
      CALL_MS,
    )
    this.#renewedAtMs = nowMs
    if (answer.get(m.LEASE_ANSWER.ttlSeconds) > 0) return
    this.#lease = undefined
    this.#isLive = false
  }

  async #register(): Promise<number> {
    const { self, leaseSeconds } = this.#options
    const lease = (this.#lease ??= await this.#grant(leaseSeconds))
    if (this.#isLive) return lease
    const live = { put: `${ROOTS}/live/${self.name}`, value: new Uint8Array(), lease }
    this.#isLive = await this.#deps.space.write([], [knownChange(self), live], CALL_MS)
    return lease
  }

  /** etcd's own ids would not fit into a number. */
  async #grant(ttlSeconds: number): Promise<number> {
    const { random, space } = this.#deps
    const id = Buffer.from(random.bytes(6)).readUIntBE(0, 6) + 1
    const request = encode(set(m.LEASE_GRANT.ttlSeconds, ttlSeconds), set(m.LEASE_GRANT.id, id))
    await space.client.call('Lease/LeaseGrant', request, CALL_MS)
    return id
  }

  /** A lease that cannot be revoked expires. */
  async #revoke(lease: number): Promise<void> {
    await this.#deps.space.client
      .call('Lease/LeaseRevoke', encode(set(m.LEASE.id, lease)), CALL_MS)
      .catch(() => undefined)
  }

  #win({ createdAt: number, lease }: Row): void {
    this.#guard = new LeaseGuard(this.#deps.log, this.#deps.space.client, lease)
    this.#term = number
    this.#winning.resolve({
      number,
      lost: this.#lost.signal,
      write: (changes) => this.#write(number, changes),
    })
  }

  #lose(): void {
    this.#lost.abort(
      new MeshError('MESH0116', `${this.#options.self.name} is no longer the leader`),
    )
  }

  async #write(term: number, changes: readonly Change[]): Promise<void> {
    const { signal } = this.#lost
    for (;;) {
      signal.throwIfAborted()
      try {
        const isWritten = await this.#deps.space.write([[LEADER, term]], changes, WRITE_MS)
        this.#note('write', undefined)
        if (isWritten) return
        this.#lose()
      } catch (error) {
        if (!hasCode(error, 'MESH0117')) throw error
        this.#note('write', error)
        await this.changed.wait(TICK_MS, signal)
      }
    }
  }

  /** Ends the term, and lets only that root win the next one. Throws MESH0117, and MESH0116 if it has ended already. */
  async handOver(name: string): Promise<void> {
    const restarting = {
      put: `${ROOTS}/live/${this.#options.self.name}`,
      value: Buffer.from(RESTARTING),
      lease: await this.#grant(RESTART_SECONDS),
    }
    const next = { put: NEXT, value: Buffer.from(name), lease: await this.#grant(NEXT_SECONDS) }
    const changes = [next, restarting, { delete: LEADER }]
    if (await this.#deps.space.write([[LEADER, this.#term ?? -1]], changes, WRITE_MS)) return
    this.#lose()
    this.#lost.signal.throwIfAborted()
  }

  /** Leaves the election. Another root can win at once. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#lifetime.abort()
    this.#lose()
    await Promise.all([this.#running, this.#guard?.[Symbol.asyncDispose]()])
    if (this.#lease !== undefined) await this.#revoke(this.#lease)
    this.#lease = undefined
  }
}

function checkListed(self: KnownRoot, listed: KnownRoot | undefined, isLive: boolean): void {
  if (listed?.instance === self.instance && listed.isRemoved === true)
    throw new MeshError('MESH0113', `the root ${self.name} was removed from its mesh`, {
      hints: ['delete its data directory, which has the keys of the mesh'],
    })
  if (listed !== undefined && listed.instance !== self.instance && isLive)
    throw new MeshError('MESH0115', `another root with the name ${self.name} is running`, {
      hints: [
        'give this one another name: --name NAME',
        'if the other one has just ended, start this one again in a few seconds',
      ],
    })
}
