/**
 * Records that the state was set back, by a backup or a snapshot of etcd. Any token of that state may have been revoked
 * in the time that was lost, so those tokens are suspended until an operator confirms the restore.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { RestoreLossPeriod } from '../../wire/trust/roots.ts'
import type { Document } from './documents.ts'

const Stored = RestoreLossPeriod.extend({ v: z.literal(1), isConfirmed: z.boolean() })

export const CONFIRM_RESTORE_HINT =
  'repeat the revocations of tokens, removals of secrets, clearings of caches and pins of store paths from that time, then run: mesh root confirm-restore'

export class RestoreTracker {
  readonly #document: Document
  #stored: z.infer<typeof Stored> | undefined

  /** Loads the record of the last restore from `document`. Throws MESH0104 and MESH0109. */
  constructor(document: Document) {
    this.#document = document
    this.#stored = readPrivateObject(Stored, document, {
      holds: 'the time of the last restore',
      without: 'the tokens of the backup then work again',
    })
  }

  /** The period whose changes were lost by the last restore. */
  get lost(): RestoreLossPeriod | undefined {
    return this.#stored && { fromWallMs: this.#stored.fromWallMs, toWallMs: this.#stored.toWallMs }
  }

  get isPending(): boolean {
    return this.#stored?.isConfirmed === false
  }

  suspends(token: { readonly atWallMs: number }): boolean {
    return this.#stored?.isConfirmed === false && token.atWallMs <= this.#stored.toWallMs
  }

  /** Records a restore, merging it with any earlier one that is still unconfirmed. */
  begin({ fromWallMs, toWallMs }: RestoreLossPeriod): Promise<void> {
    const earlier = this.isPending ? this.lost : undefined
    return this.#write({
      v: 1,
      fromWallMs: earlier?.fromWallMs ?? fromWallMs,
      toWallMs: Math.max(fromWallMs, toWallMs),
      isConfirmed: false,
    })
  }

  /** Confirms the restore, which reactivates suspended tokens. Throws MESH0604 if there was no restore. */
  async confirm(): Promise<void> {
    if (this.#stored === undefined)
      throw new MeshError('MESH0604', 'the state of this mesh was not restored')
    await this.#write({ ...this.#stored, isConfirmed: true })
  }

  async #write(stored: z.infer<typeof Stored>): Promise<void> {
    await this.#document.write(() => encodeObject(Stored, stored))
    this.#stored = stored
  }

  problems(): string[] {
    if (this.#stored?.isConfirmed !== false) return []
    const [from, to] = [this.#stored.fromWallMs, this.#stored.toWallMs].map((ms) =>
      new Date(ms).toISOString(),
    )
    return [
      `a restore has lost the changes from ${from} to ${to}, so older join and cache tokens are suspended; ${CONFIRM_RESTORE_HINT}`,
    ]
  }
}
