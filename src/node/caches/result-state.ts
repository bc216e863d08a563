/** The part of the action cache that is in the root's durable state, and so in etcd and in backups. */
import * as z from 'zod'
import { BoundedMap } from '../../base/bounded-map.ts'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import { ResultWithdrawals, type ResultWithdrawal } from '../../store/results/withdrawals.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { DigestBytes, isDigest, type Digest } from '../../wire/core/digest.ts'
import type { Document } from '../state/documents.ts'

/** Maximum number of actions whose result the root remembers as replaced. Keepers remember older replacements. */
const REPLACED_MAX = 1_000

const Stored = z.object({
  /** Id of the action cache replica that a leader last wrote to; 0 if there is none. */
  replica: z.int(),
  withdrawals: ResultWithdrawals,
  /** For each action, the time up to which its results were replaced. */
  replaced: z
    .array(z.tuple([DigestBytes, z.int()]))
    .max(REPLACED_MAX)
    .optional(),
})

export class DurableActionCacheState {
  readonly #document: Document | undefined
  #stored: z.infer<typeof Stored> = { replica: 0, withdrawals: [] }
  readonly replaced = new BoundedMap<Digest, number>(REPLACED_MAX)
  #claiming: Promise<void> | undefined

  /** Loads the state from `document`, which only the root has. Throws MESH0104 and MESH0109. */
  constructor(document: Document | undefined) {
    this.#document = document
    // Ignore a document in the old format, a bare digest: those versions deleted invalidated results at once.
    if (document === undefined || isDigest(Buffer.from(document.read() ?? []).toString())) return
    const texts = {
      holds: 'the withdrawals of results',
      without: 'those that a keeper has stay in force',
    }
    this.#stored = readPrivateObject(Stored, document, texts) ?? this.#stored
    this.replaced.clear()
    for (const [key, wallMs] of this.#stored.replaced ?? []) this.replaced.set(key, wallMs)
  }

  get withdrawals(): ResultWithdrawal[] {
    return this.#stored.withdrawals
  }

  /** Replaces the list of withdrawn results. The list takes effect even if persisting it fails. */
  setWithdrawals(withdrawals: ResultWithdrawal[]): Promise<void> {
    this.#stored = { ...this.#stored, withdrawals }
    return this.#write()
  }

  addReplaced(entries: readonly CacheEntry[]): Promise<void> {
    for (const { key, writtenAtWallMs } of entries) this.replaced.setNewest(key, writtenAtWallMs)
    return this.#write()
  }

  /** Returns whether this replica of the action cache may be stale, because a leader has since written to another. */
  isOutdated(replica: number, wasRestored: boolean): boolean {
    return (wasRestored || this.#stored.replica !== 0) && this.#stored.replica !== replica
  }

  /** Records which action cache replica is being written. Await before each write; only the first call does I/O. */
  async claim(replica: number): Promise<void> {
    const before = this.#stored.replica
    if (before !== replica) {
      this.#stored = { ...this.#stored, replica }
      this.#claiming = this.#write().catch((error: unknown) => {
        this.#stored = { ...this.#stored, replica: before }
        throw error
      })
    }
    await this.#claiming
  }

  async #write(): Promise<void> {
    await this.#document?.write(() =>
      encodeObject(Stored, { ...this.#stored, replaced: [...this.replaced] }),
    )
  }
}
