/**
 * Limits the optional writes in progress: archives, prefetches and further copies. Together they may take the space that
 * is unused, and evict only the share of the store that optional blobs have.
 */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import { TooLargeError } from '../disk.ts'
import type { SpacePlan } from './space-plan.ts'

/** How long a download waits for other optional writes to end. */
const SHARE_WAIT_MS_MAX = 60_000

/** The part of the share that one write has, until it is disposed. It reserves no space. */
export interface OptionalAllowance extends Disposable {
  /** Makes the allowance at least this large. Throws MESH0503. */
  growTo(sizeBytes: number): void
  /** Adds to the allowance once other writes leave enough. Throws MESH0503, as a `TooLargeError` if waiting is of no use. */
  add(sizeBytes: number, signal: AbortSignal): Promise<void>
}

type Room = Pick<SpacePlan, 'optionalBytes' | 'unusedBytes'>

export class OptionalShare {
  readonly #room: () => Room
  readonly #released: ConditionVariable
  #takenBytes = 0

  constructor(clock: Clock, room: () => Room) {
    this.#room = room
    this.#released = new ConditionVariable(clock)
  }

  get takenBytes(): number {
    return this.#takenBytes
  }

  get leftBytes(): number {
    return Math.max(0, this.#limitBytes(0) - this.#takenBytes)
  }

  #limitBytes(earlierBytes: number): number {
    const { optionalBytes, unusedBytes } = this.#room()
    return Math.max(0, optionalBytes - earlierBytes) + unusedBytes
  }

  /** `earlierBytes` were written for the same purpose. They count as part of the share, so that they are not evicted. */
  open(earlierBytes = 0): OptionalAllowance {
    let ownBytes = 0
    const leftBytes = (): number => Math.max(0, this.#limitBytes(earlierBytes) - this.#takenBytes)
    const refusal = (sizeBytes: number): string =>
      `the store has no space for more copies: ${formatSize(sizeBytes)} would evict too much, ${formatSize(ownBytes + leftBytes())} may be written; see mesh du there`
    const growTo = (sizeBytes: number): void => {
      if (sizeBytes <= ownBytes) return
      if (sizeBytes - ownBytes > leftBytes()) throw new MeshError('MESH0503', refusal(sizeBytes))
      this.#takenBytes += sizeBytes - ownBytes
      ownBytes = sizeBytes
    }
    const release = (): void => {
      if (ownBytes === 0) return
      this.#takenBytes -= ownBytes
      ownBytes = 0
      this.#released.ring()
    }
    const add = async (moreBytes: number, signal: AbortSignal): Promise<void> => {
      const sizeBytes = ownBytes + moreBytes
      if (moreBytes <= leftBytes()) return growTo(sizeBytes)
      // Two writes must not wait for each other's part.
      release()
      const isDecided = (): boolean => {
        // What the other writes have reserved or stored so far lowers the limit.
        if (sizeBytes > this.#limitBytes(earlierBytes) + this.#takenBytes)
          throw new TooLargeError(refusal(sizeBytes))
        if (sizeBytes <= leftBytes()) growTo(sizeBytes)
        return ownBytes > 0
      }
      await this.#released.until(isDecided, SHARE_WAIT_MS_MAX, signal)
      signal.throwIfAborted()
      growTo(sizeBytes)
    }
    return { growTo, add, [Symbol.dispose]: release }
  }
}
