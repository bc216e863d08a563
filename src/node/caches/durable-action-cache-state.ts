/** The part of the action cache that is in the root's durable state, and so in etcd and in backups. */
import * as z from 'zod'
import { BoundedMap } from '../../base/bounded-map.ts'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import type { Replacement } from '../../store/results/action-cache.ts'
import {
  joinWithdrawals,
  mergeWithdrawals,
  ResultWithdrawal,
  ResultWithdrawals,
} from '../../store/results/withdrawals.ts'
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
  /** The replacements that no other replica has confirmed. */
  unconfirmed: z
    .object({
      /** They are this many at the end of `replaced`. */
      count: z.int().min(1).max(REPLACED_MAX),
      /** Whether there were more than that list holds. */
      isCut: z.boolean(),
      /** Covers all their old results. */
      mark: ResultWithdrawal,
    })
    .optional(),
})

export class DurableActionCacheState {
  readonly #document: Document | undefined
  #stored: z.infer<typeof Stored> = { replica: 0, withdrawals: [] }
  readonly unconfirmed = new Set<Digest>()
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
    const confirmedCount = this.replaced.size - (this.#stored.unconfirmed?.count ?? 0)
    for (const key of [...this.replaced.keys()].slice(confirmedCount)) this.unconfirmed.add(key)
  }

  get withdrawals(): ResultWithdrawal[] {
    return this.#stored.withdrawals
  }

  /** Replaces the list of withdrawn results. The list takes effect even if persisting it fails. */
  setWithdrawals(withdrawals: ResultWithdrawal[]): Promise<void> {
    this.#stored = { ...this.#stored, withdrawals }
    return this.#write()
  }

  addReplaced(replacements: readonly Replacement[]): Promise<void> {
    const before = this.#stored.unconfirmed
    for (const { key, writtenAtWallMs } of replacements) {
      this.replaced.setNewest(key, writtenAtWallMs)
      this.unconfirmed.add(key)
    }
    const isCut = before?.isCut === true || this.unconfirmed.size > REPLACED_MAX
    for (const key of this.unconfirmed) if (!this.replaced.has(key)) this.unconfirmed.delete(key)
    const mark = [...replacements, ...(before ? [before] : [])]
      .map((one) => one.mark)
      .reduce(joinWithdrawals)
    this.#stored = { ...this.#stored, unconfirmed: { count: this.unconfirmed.size, isCut, mark } }
    return this.#write()
  }

  async confirmReplaced(confirm: () => Promise<boolean>): Promise<void> {
    const before = this.#stored.unconfirmed
    if (!(await confirm())) return
    const { unconfirmed, ...rest } = this.#stored
    if (unconfirmed !== before) return
    this.#stored = rest
    this.unconfirmed.clear()
    // Listed keys cost the next leader nothing, so their confirmation can wait for the next write.
    if (unconfirmed?.isCut === true) await this.#write()
  }

  /** Call when the replica that was written last is gone. Replacements that only it knew are withdrawn by their period. */
  withdrawUnlisted(): void {
    const { unconfirmed, withdrawals } = this.#stored
    if (unconfirmed?.isCut === true)
      this.#stored = {
        ...this.#stored,
        withdrawals: mergeWithdrawals(withdrawals, [unconfirmed.mark]),
      }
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
