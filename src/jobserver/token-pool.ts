/**
 * Applies the token ledger's decisions to the jobserver FIFOs of all builds of one process.
 *
 * Giving a token is a write and takes effect at once. Taking reads the free tokens at once, and leaves the rest to
 * token-reclaimer.ts, which reclaims each further token when a job of the build ends.
 */
import type { Clock, Timer } from '../base/clock.ts'
import { TokenLedger, type TokenAccount, type TokenSample } from './token-ledger.ts'
import type { TokenFifo } from './token-fifo.ts'
import { TokenReclaimer } from './token-reclaimer.ts'

/** Sampling interval. A token is lent after two idle samples, so within half a second. */
const SAMPLE_MS = 200
/** Sampling interval while no job tokens can be lent; it then only removes surplus tokens written to the FIFOs. */
const SAMPLE_WITHOUT_LENDING_MS = 2_000

export interface BuildTokenGrant {
  readonly tokens: number
  /** Maximum number of tokens including borrowed ones. By default the build borrows none. */
  readonly most?: number
  /** Returns the number of CPUs that the build keeps busy. Called only if there are tokens to lend. */
  readonly busy?: () => number | undefined
}

interface Member {
  readonly fifo: TokenFifo
  readonly busy: (() => number | undefined) | undefined
}

export class TokenPool implements AsyncDisposable {
  readonly #clock: Clock
  readonly #ledger = new TokenLedger()
  readonly #members = new Map<string, Member>()
  readonly #reclaimer: TokenReclaimer
  readonly #onError: (error: Error) => void
  #next: { readonly timer: Timer; readonly afterMs: number } | undefined

  /** `onError` is called if a thread that reclaims job tokens fails; builds then keep excess tokens until they end. */
  constructor(clock: Clock, onError: (error: Error) => void) {
    this.#clock = clock
    this.#onError = onError
    this.#reclaimer = new TokenReclaimer(clock, {
      onTaken: (fifo, count) => this.#moved(fifo, count),
      onPut: (fifo) => this.#moved(fifo, -1),
      onError,
    })
  }

  get accounts(): TokenAccount[] {
    return this.#ledger.accounts
  }

  /** Adds a build and fills its FIFO. The caller closes the FIFO after `close`. */
  open(id: string, fifo: TokenFifo, { tokens, most = tokens, busy }: BuildTokenGrant): void {
    this.#members.set(id, { fifo, busy })
    this.#ledger.open(id, tokens, most)
    this.#settle()
    this.#arm()
  }

  grant(id: string, tokens: number): void {
    this.#ledger.grant(id, tokens)
    this.#settle()
    this.#arm()
  }

  /** Removes a build and redistributes its tokens. Resolves once no thread uses its FIFO. */
  async close(id: string): Promise<void> {
    const member = this.#members.get(id)
    if (member === undefined) return
    this.#members.delete(id)
    this.#ledger.close(id)
    this.#settle()
    await this.#reclaimer.leave(member.fifo)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#next?.timer.cancel()
    for (const id of [...this.#members.keys()]) await this.close(id)
    await this.#reclaimer.close()
  }

  #moved(fifo: TokenFifo, count: number): void {
    for (const [id, member] of this.#members) if (member.fifo === fifo) this.#ledger.took(id, count)
    // Rebalance only if job tokens were reclaimed. A negative count is a token written just to wake a reader thread.
    if (count > 0) this.#settle()
  }

  #settle(): void {
    try {
      for (const { id, placed, wanted } of this.#ledger.accounts)
        if (placed > wanted)
          this.#ledger.took(id, this.#members.get(id)?.fifo.take(placed - wanted) ?? 0)
      for (const [id, count] of this.#ledger.give()) this.#members.get(id)?.fifo.put(count)
      for (const { id, placed, wanted } of this.#ledger.accounts) {
        const fifo = this.#members.get(id)?.fifo
        if (fifo !== undefined) this.#reclaimer.owe(fifo, Math.max(0, placed - wanted))
      }
    } catch (error) {
      this.#onError(error instanceof Error ? error : new Error(String(error)))
    }
  }

  #arm(): void {
    const mayLend = this.#members.size > 1 && this.#ledger.grantedCount > 0
    const afterMs = mayLend ? SAMPLE_MS : SAMPLE_WITHOUT_LENDING_MS
    if (this.#next !== undefined && this.#next.afterMs <= afterMs) return
    this.#next?.timer.cancel()
    this.#next = { timer: this.#clock.setTimer(afterMs, () => this.#sample()), afterMs }
  }

  #sample(): void {
    this.#next = undefined
    if (this.#members.size === 0) return
    this.#arm()
    this.#ledger.sampled(this.#look())
    this.#settle()
  }

  /** Samples each build's free job tokens. Measuring CPU use is costly, so it is skipped unless tokens can be lent. */
  #look(): Map<string, TokenSample> {
    const free = new Map<string, number>()
    for (const { id, placed } of this.#ledger.accounts)
      free.set(id, this.#members.get(id)?.fifo.count(placed) ?? 0)
    const isLending =
      free.size > 1 &&
      (Math.max(...free.values()) > 1 ||
        this.#ledger.accounts.some(({ placed, granted }) => placed > granted))
    const samples = new Map<string, TokenSample>()
    for (const { id, placed } of this.#ledger.accounts) {
      const count = free.get(id) ?? 0
      const matters = isLending && (count > 0 || placed === 0)
      samples.set(id, {
        free: count,
        busy: matters ? this.#members.get(id)?.busy?.() : undefined,
      })
    }
    return samples
  }
}
