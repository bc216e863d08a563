/**
 * The file job that downloads the rest of a file and writes it in place. The bytes never leave the thread that hashes
 * and writes them, so a big file costs the main thread nothing.
 */
import { closeSync, constants, openSync, writeSync } from 'node:fs'
import { Hasher, type Digest } from '../../wire/digest.ts'
import { getRest, type HttpPlace, type Rest } from './http-get.ts'
import { readPieces } from './read-jobs.ts'

export interface ReceiveInput extends Rest {
  /** A file that has its first `startBytes` bytes already. */
  readonly path: string
  readonly place: HttpPlace
  /** All threads see this number: up to there the file is hashed, and so written. */
  readonly position: BigInt64Array<SharedArrayBuffer>
}

/** The sha256 of the whole file, or why it is not whole. */
export type Received = { readonly digest: Digest } | { readonly fault: string }

/** Throws what the disk says. */
export function* receiveRestJob(
  { path, place, position, startBytes, endBytes }: ReceiveInput,
  signal: AbortSignal,
): Generator<Promise<void> | undefined, Received> {
  const file = openSync(path, constants.O_RDWR | constants.O_NOFOLLOW)
  try {
    const hasher = new Hasher()
    let at = 0
    const hash = (bytes: Uint8Array): void => {
      hasher.update(bytes)
      at += bytes.byteLength
      Atomics.store(position, 0, BigInt(at))
    }
    for (const bytes of readPieces(file, 0, startBytes)) {
      hash(bytes)
      yield undefined
    }
    const take = (bytes: Uint8Array): void => {
      for (let done = 0; done < bytes.byteLength;)
        done += writeSync(file, bytes, done, bytes.byteLength - done, at + done)
      hash(bytes)
    }
    let fault: string | undefined
    yield getRest(place, { startBytes, endBytes }, take, signal).then((why) => {
      fault = why
    })
    return fault === undefined ? { digest: hasher.digest() } : { fault }
  } finally {
    closeSync(file)
  }
}
