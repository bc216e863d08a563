/** The parts of a container image (indexes, manifests, configs, layers), checked against their digests and sizes. */
import { createHash, type Hash } from 'node:crypto'
import * as z from 'zod'
import { hasCode, MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'

/** Maximum size of an index, manifest or config; the same as registries allow for manifests. */
const DOCUMENT_BYTES_MAX = 4 * 1024 * 1024

export const OciDigest = z
  .string()
  .regex(/^(?:sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})$/, 'expected a sha256 or sha512 digest')

export interface ExpectedOciBlob {
  /** Description for error messages, e.g. `the layer sha256:…`. */
  readonly what: string
  readonly digest?: string | undefined
  readonly size?: number | undefined
}

export interface OciBlob extends ExpectedOciBlob {
  /** Streams the unverified bytes. Throws MESH0207 if they are missing. */
  open(): AsyncIterable<Uint8Array>
}

/** Hashes a stream while it is read. Its reader may stop early: `finish` reads the rest. */
export class DigestVerifyingStream implements AsyncIterable<Uint8Array> {
  readonly #expected: ExpectedOciBlob
  readonly #algorithm: string
  readonly #hash: Hash
  readonly #pieces: AsyncGenerator<Uint8Array>
  #sizeBytes = 0
  #failure: { readonly error: unknown } | undefined

  constructor(source: AsyncIterable<Uint8Array>, expected: ExpectedOciBlob) {
    this.#expected = expected
    this.#algorithm = expected.digest?.split(':')[0] ?? 'sha256'
    this.#hash = createHash(this.#algorithm)
    this.#pieces = this.#hashed(source)
  }

  async *#hashed(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    const { size = Infinity } = this.#expected
    try {
      for await (const piece of source) {
        this.#sizeBytes += piece.byteLength
        if (this.#sizeBytes > size) throw this.#damaged(`it has more than ${size} bytes`)
        this.#hash.update(piece)
        yield piece
      }
    } catch (error) {
      // Save the error: a decompressor that has reached the end of its data would swallow it.
      this.#failure = { error }
      throw error
    }
  }

  /** Returns an iterator without a `return` method, so that a reader that stops early leaves the source open. */
  [Symbol.asyncIterator](): AsyncIterator<Uint8Array> {
    return { next: () => this.#pieces.next() }
  }

  /** Drains the stream and returns its digest. Throws MESH0207 on a digest or size mismatch. */
  async finish(): Promise<string> {
    for await (const _ of this.#pieces);
    if (this.#failure !== undefined) throw this.#failure.error
    const found = `${this.#algorithm}:${this.#hash.digest('hex')}`
    const { digest = found, size = this.#sizeBytes } = this.#expected
    if (size !== this.#sizeBytes)
      throw this.#damaged(`it has ${this.#sizeBytes} bytes, expected ${size}`)
    if (digest !== found) throw this.#damaged(`its digest is ${found}, expected ${digest}`)
    return found
  }

  #damaged(why: string): MeshError {
    return new MeshError('MESH0207', `${this.#expected.what} is damaged: ${why}`, {
      hints: ['save or copy the image again'],
    })
  }
}

/** Reads and verifies a JSON document. Throws MESH0207, or MESH0211 if it is too large. */
export async function readDocument(
  content: OciBlob,
): Promise<{ readonly value: unknown; readonly digest: string }> {
  const check = new DigestVerifyingStream(content.open(), content)
  const bytes = await collectBytes(check, DOCUMENT_BYTES_MAX).catch((error: unknown) => {
    if (!hasCode(error, 'MESH0211')) throw error
    const limit = formatSize(DOCUMENT_BYTES_MAX)
    throw new MeshError('MESH0211', `${content.what} is larger than ${limit}`, { cause: error })
  })
  const digest = await check.finish()
  try {
    return { value: JSON.parse(Buffer.from(bytes).toString()), digest }
  } catch (error) {
    throw new MeshError('MESH0207', `${content.what} is not JSON`, { cause: error })
  }
}
