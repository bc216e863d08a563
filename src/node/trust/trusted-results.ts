/**
 * Stored results without those that count no more: what a revoked member made since its revocation says so. All
 * that is looked up, answered or offered comes through here; the store itself keeps them until they are replaced.
 */
import { madeUntilWall } from '../../scheduler/state/built-by.ts'
import type { ActionCache } from '../../store/action-cache.ts'
import { sha256, type Digest } from '../../wire/digest.ts'
import type { Doubt } from '../../wire/doubt.ts'
import type { ActionResult, SignedResult } from '../../wire/result.ts'
import type { Revocation } from '../../wire/trust/trust-fact.ts'
import type { Document } from '../state/documents.ts'

/** What is known of revocations; undefined where there is no mesh. */
type Book =
  | {
      readonly revocations: readonly Revocation[]
      revocationOf(peerId: string): Revocation | undefined
    }
  | undefined

/** Whether the result was made before its builder was revoked, if it was. */
export function isTrusted(book: Book, result: ActionResult): boolean {
  const revocation = book?.revocationOf(result.builder.peerId)
  return revocation === undefined || madeUntilWall(result) < revocation.sinceWallMs
}

export class TrustedResults implements ActionCache {
  readonly #stored: ActionCache
  readonly #book: Book
  readonly #document: Document | undefined
  /** A hash chain of the results that workers have withdrawn. */
  #withdrawals: string

  /** The caller closes `stored`. */
  constructor(stored: ActionCache, book: Book, withdrawals?: Document) {
    this.#document = withdrawals
    this.#withdrawals = Buffer.from(withdrawals?.read() ?? []).toString()
    this.#stored = stored
    this.#book = book
  }

  get count(): number {
    return this.#stored.count
  }

  /** Changes at each revocation and withdrawal. Clients then drop the results that they have cached. */
  get invalidations(): Digest {
    const revoked = (this.#book?.revocations ?? []).map(
      ({ holder, sinceWallMs }) => `${holder} ${sinceWallMs}`,
    )
    return sha256([this.#withdrawals, ...revoked.toSorted()].join())
  }

  async find(action: Digest): ReturnType<ActionCache['find']> {
    const found = await this.#stored.find(action)
    return found !== undefined && isTrusted(this.#book, found.result) ? found : undefined
  }

  /** Results that do not count must not push out others: callers look at the first few alone. */
  async actionsOf(jobKey: Digest): Promise<Digest[]> {
    const actions = await this.#stored.actionsOf(jobKey)
    if ((this.#book?.revocations.length ?? 0) === 0) return actions
    const trusted: Digest[] = []
    for (const action of actions) if ((await this.find(action)) !== undefined) trusted.push(action)
    return trusted
  }

  put(signed: SignedResult): Promise<ActionResult> {
    return this.#stored.put(signed)
  }
  keep(all: Parameters<ActionCache['keep']>[0]): Promise<void> {
    return this.#stored.keep(all)
  }
  forgetOutputs(digests: readonly Digest[]): Promise<number> {
    return this.#stored.forgetOutputs(digests)
  }
  async forgetBuilt(builder: string, during: Doubt): Promise<number> {
    const count = await this.#stored.forgetBuilt(builder, during)
    this.#withdrawals = sha256(JSON.stringify([this.#withdrawals, builder, during]))
    await this.#document?.write(() => Buffer.from(this.#withdrawals))
    return count
  }
  [Symbol.asyncDispose](): PromiseLike<void> {
    return this.#stored[Symbol.asyncDispose]()
  }
}
