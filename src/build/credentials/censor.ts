/** Takes the secrets out of one stream of a build's output, on its way to the log. */
import type { Clock, Timer } from '../../base/clock.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { SecretFilter } from './secret-filter.ts'
import { SecretPatterns } from './secret-patterns.ts'

/** What may be the beginning of a secret is held back for so long after the last output. */
const HOLD_MS = 500

export class Censor {
  readonly #clock: Clock
  readonly #filter: SecretFilter
  readonly #onRelease: (bytes: Buffer) => void
  #timer: Timer | undefined

  /** `onRelease` gets what was held back and turned out to be no secret within the time. */
  constructor(
    { clock, patterns }: { readonly clock: Clock; readonly patterns: SecretPatterns },
    onRelease: (bytes: Buffer) => void,
  ) {
    this.#clock = clock
    this.#filter = new SecretFilter(patterns)
    this.#onRelease = onRelease
  }

  /** Returns the output that no secret can be a part of: of these bytes, and of those held back before. */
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

/** A message about a build may quote the name of a file that the build has made. The result is no longer than `text`. */
export function withoutSecrets(text: string, credentials: BuildSpec['credentials'] = []): string {
  if (credentials.length === 0) return text
  const values = credentials.map(({ value }) => Buffer.from(value, 'base64'))
  const filter = new SecretFilter(new SecretPatterns(values))
  return Buffer.concat([filter.push(Buffer.from(text)), filter.release()])
    .toString()
    .slice(0, text.length)
    .toWellFormed()
}
