/**
 * Maintains one link to the first reachable parent, retrying forever, and returns to an earlier one when that is back.
 * libp2p's own reconnect logic is not used, since
 * it gives up after half a minute.
 */
import type { Logger } from 'pino'
import { deadline, sleep, type Clock } from '../../base/clock.ts'
import { MeshError, messageOf, type ErrorCode } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { ParentDialSchedule } from './parent-dial-schedule.ts'
import type { PeerLink } from './peer-link.ts'

/** Timeout for dialling one address and exchanging hellos. */
const CONNECT_MS_MAX = 15_000
/** The interval at which preferred parents are probed. It doubles with each move, since one may answer and yet refuse. */
const RETURN_MS = { first: 30_000, max: 3_600_000 }

export interface ParentStatus {
  readonly address: string
  readonly connected: boolean
  /** Why the last try failed or the last link ended; null while connected, and before the first try. */
  readonly error: string | null
  readonly code: ErrorCode | null
  readonly hints: readonly string[]
}

export interface ParentConnector extends AsyncDisposable {
  /** Returns the current link, or undefined while disconnected. */
  link(): PeerLink | undefined
  status(): ParentStatus[]
  start(): void
  /** Cancels the current dial or backoff and starts a new round. An established link is kept. */
  redial(): void
  /** Closes the link and stops dialling permanently. Idempotent. */
  stop(): Promise<void>
}

interface ParentsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  /** Dials one address and exchanges the first messages. */
  readonly connect: (
    address: string,
    options: { readonly signal: AbortSignal },
  ) => Promise<PeerLink>
  /** Whether another node than the current parent answers at this address, and could be the parent. Never rejects. */
  readonly isBack?: (address: string, current: PeerLink) => Promise<boolean>
}

interface ParentsOptions {
  /** Parent addresses in order of preference. */
  readonly addresses: readonly string[]
  readonly onLink: (link: PeerLink) => void
}

export function createParentConnector(deps: ParentsDeps, options: ParentsOptions): ParentConnector {
  return new ParentSupervisor(deps, options)
}

type Failure = Pick<ParentStatus, 'error' | 'code' | 'hints'>

class ParentSupervisor implements ParentConnector {
  readonly #deps: ParentsDeps
  readonly #options: ParentsOptions
  readonly #log: Logger
  readonly #stopping = new AbortController()
  readonly #errors = new Map<string, Failure>()
  #current: { readonly address: string; readonly link: PeerLink } | undefined
  #loop: Promise<void> | undefined
  #redial = new AbortController()
  #returnMs = RETURN_MS.first

  constructor(deps: ParentsDeps, options: ParentsOptions) {
    this.#deps = deps
    this.#options = options
    this.#log = deps.log.child({ part: 'parents' })
  }

  link(): PeerLink | undefined {
    return this.#current?.link
  }

  status(): ParentStatus[] {
    return this.#options.addresses.map((address) => ({
      address,
      connected: this.#current?.address === address,
      ...(this.#errors.get(address) ?? { error: null, code: null, hints: [] }),
    }))
  }

  start(): void {
    if (this.#options.addresses.length > 0) this.#loop ??= this.#run()
  }

  redial(): void {
    this.#redial.abort(new MeshError('MESH0120', 'another root was found'))
  }

  async stop(): Promise<void> {
    this.#stopping.abort(new MeshError('MESH0108', 'the node is stopping'))
    this.#current?.link.close('this node is stopping')
    await this.#loop
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop()
  }

  async #run(): Promise<void> {
    const { clock, random } = this.#deps
    const { addresses } = this.#options
    const { signal } = this.#stopping
    let dialSchedule = new ParentDialSchedule(addresses.length)
    let turn = AbortSignal.any([signal, this.#redial.signal])
    while (!signal.aborted) {
      if (turn.aborted) {
        this.#redial = new AbortController()
        turn = AbortSignal.any([signal, this.#redial.signal])
        dialSchedule = new ParentDialSchedule(addresses.length)
      }
      const { at, delayMs } = dialSchedule.next(random)
      if (delayMs > 0) {
        try {
          await sleep(clock, delayMs, turn)
        } catch (error) {
          if (turn.aborted) continue
          throw error
        }
      }
      const livedMs = await this.#try(addresses[at] ?? '', turn)
      if (livedMs === undefined) dialSchedule.failed()
      else dialSchedule.ended(livedMs)
    }
  }

  /** Connects and waits for the link to close. Returns the link's lifetime, or undefined if the dial failed. */
  async #try(address: string, turn: AbortSignal): Promise<number | undefined> {
    const { clock } = this.#deps
    const { signal } = this.#stopping
    const link = await this.#connect(address, turn)
    if (signal.aborted) link?.close('this node is stopping')
    if (signal.aborted || link === undefined) return undefined
    const sinceMs = clock.nowMs()
    this.#current = { address, link }
    this.#errors.delete(address)
    this.#options.onLink(link)
    const ended = new AbortController()
    void this.#returnToPreferred(address, link, ended.signal).catch(() => undefined)
    const reason = await link.closed
    ended.abort()
    this.#current = undefined
    const isFirst = address === this.#options.addresses[0]
    if (isFirst && clock.nowMs() - sinceMs >= this.#returnMs) this.#returnMs = RETURN_MS.first
    this.#errors.set(address, { error: reason, code: null, hints: [] })
    return clock.nowMs() - sinceMs
  }

  /** Closes the link once a preferred parent answers, so that the next round begins with that one. */
  async #returnToPreferred(address: string, link: PeerLink, signal: AbortSignal): Promise<void> {
    const { clock, isBack } = this.#deps
    const { addresses } = this.#options
    const preferred = addresses.slice(0, addresses.indexOf(address))
    if (preferred.length === 0 || isBack === undefined) return
    for (;;) {
      await sleep(clock, this.#returnMs, signal)
      for (const other of preferred) {
        if (!(await isBack(other, link)) || signal.aborted) continue
        this.#returnMs = Math.min(this.#returnMs * 2, RETURN_MS.max)
        this.#log.info({ address: other }, 'preferred parent is back')
        return link.close('a preferred parent is back')
      }
    }
  }

  async #connect(address: string, turn: AbortSignal): Promise<PeerLink | undefined> {
    using limit = deadline(
      this.#deps.clock,
      CONNECT_MS_MAX,
      () =>
        new MeshError('MESH0120', `${address}: no link within ${CONNECT_MS_MAX / 1000} s`, {
          where: address,
        }),
      turn,
    )
    try {
      return await this.#deps.connect(address, { signal: limit.signal })
    } catch (error) {
      if (!turn.aborted) {
        // Log only when the error changes, so that a long outage does not flood the log.
        const message = messageOf(error)
        if (this.#errors.get(address)?.error !== message)
          this.#log.warn(
            // Omit the stack trace for expected errors.
            { address, ...(error instanceof MeshError ? { reason: message } : { err: error }) },
            'parent not reached',
          )
        const { code, hints } = error instanceof MeshError ? error : { code: null, hints: [] }
        this.#errors.set(address, { error: message, code, hints })
      }
      return undefined
    }
  }
}
