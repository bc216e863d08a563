/**
 * Masks secrets in a stream, even across chunk boundaries.
 *
 * Only a possible prefix of a secret is held back, until more output or the end of the stream decides. A timeout would
 * show the first part of a secret that a build prints slowly.
 */
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { SecretPatterns } from './secret-patterns.ts'

const MASK = Buffer.from('***')

interface Span {
  readonly start: number
  end: number
}

export class SecretFilter {
  readonly #patterns: SecretPatterns
  /** The tail of the input that may be a prefix of a secret. Shorter than the longest pattern. */
  #text: Buffer = Buffer.alloc(0)
  /** Number of bytes of `#text` already emitted, masked or not. */
  #givenBytes = 0
  /** Whether the last emitted byte was masked. */
  #isReplaced = false

  constructor(patterns: SecretPatterns) {
    this.#patterns = patterns
  }

  /** Adds bytes and returns the masked output, holding back a possible prefix of a secret. */
  push(bytes: Buffer): Buffer {
    this.#text = this.#text.byteLength === 0 ? bytes : Buffer.concat([this.#text, bytes])
    return this.#give({ isAll: false })
  }

  /** Returns the bytes that are still held back. The stream has ended. */
  release(): Buffer {
    return this.#give({ isAll: true })
  }

  #give({ isAll }: { readonly isAll: boolean }): Buffer {
    const text = this.#text
    const { secrets, openAt } = this.#search(text)
    const certain = isAll ? text.byteLength : openAt
    const pieces: Buffer[] = []
    let at = this.#givenBytes
    const showUpTo = (end: number): void => {
      if (end <= at) return
      pieces.push(text.subarray(at, end))
      at = end
      this.#isReplaced = false
    }
    for (const { start, end } of secrets) {
      if (end <= at) continue
      showUpTo(Math.min(start, certain))
      if (at < start) break
      // A match that continues an already masked secret gets no second mask.
      if (start === at || !this.#isReplaced) pieces.push(MASK)
      at = end
      this.#isReplaced = true
    }
    showUpTo(certain)
    this.#text = text.subarray(openAt)
    this.#givenBytes = at - openAt
    return Buffer.concat(pieces)
  }

  /** Returns the complete matches, with overlaps merged, and the offset of the first incomplete match. */
  #search(text: Buffer): { readonly secrets: readonly Span[]; readonly openAt: number } {
    const secrets: Span[] = []
    let openAt = text.byteLength
    for (let at = 0; at < text.byteLength; at += 1)
      for (const pattern of this.#patterns.candidatesAt(text, at)) {
        const end = Math.min(at + pattern.byteLength, text.byteLength)
        if (text.compare(pattern, 0, end - at, at, end) !== 0) continue
        if (end - at < pattern.byteLength) {
          openAt = Math.min(openAt, at)
          continue
        }
        const last = secrets.at(-1)
        if (last === undefined || at >= last.end) secrets.push({ start: at, end })
        else last.end = Math.max(last.end, end)
      }
    return { secrets, openAt }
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
