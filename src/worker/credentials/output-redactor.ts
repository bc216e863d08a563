/** Redacts secrets from one output stream of a build before it is logged. */
import type { Clock, Timer } from '../../base/clock.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { SecretFilter } from './secret-filter.ts'
import { SecretPatterns } from './secret-patterns.ts'

/** How long after the last output a possible prefix of a secret is held back. */
const HOLD_MS = 500

export class OutputRedactor {
  readonly #clock: Clock
  readonly #filter: SecretFilter
  readonly #onRelease: (bytes: Buffer) => void
  #timer: Timer | undefined

  /** `onRelease` receives the bytes that were held back, once `HOLD_MS` has passed. */
  constructor(
    { clock, patterns }: { readonly clock: Clock; readonly patterns: SecretPatterns },
    onRelease: (bytes: Buffer) => void,
  ) {
    this.#clock = clock
    this.#filter = new SecretFilter(patterns)
    this.#onRelease = onRelease
  }

  /** Adds bytes and returns the redacted output that is safe to log so far. */
  push(bytes: Buffer): Buffer {
    this.#timer?.cancel()
    const certain = this.#filter.push(bytes)
    if (this.#filter.isHolding)
      this.#timer = this.#clock.setTimer(HOLD_MS, () => this.#onRelease(this.#filter.release()))
    return certain
  }

  /** Returns the bytes that are still held back. The stream has ended. */
  end(): Buffer {
    this.#timer?.cancel()
    return this.#filter.release()
  }
}

/** Redacts secrets from a message, which may quote file names chosen by the build. Never lengthens `text`. */
export function withoutSecrets(text: string, credentials: BuildSpec['credentials'] = []): string {
  if (credentials.length === 0) return text
  const values = credentials.map(({ value }) => Buffer.from(value, 'base64'))
  const filter = new SecretFilter(new SecretPatterns(values))
  return Buffer.concat([filter.push(Buffer.from(text)), filter.release()])
    .toString()
    .slice(0, text.length)
    .toWellFormed()
}
