/** Entry point of the bulk thread, which encrypts, compresses, hashes, reads and writes large blobs. */
import { createHash } from 'node:crypto'
import { readSync } from 'node:fs'
import { createSecureContext } from 'node:tls'
import { parentPort, workerData } from 'node:worker_threads'
import { systemClock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { BulkSocket } from './bulk-socket.ts'
import type { BulkThreadCommand, BulkThreadEvent, ConnectionSetup } from './messages.ts'

/** Read buffer for hashing. The thread serves its sockets after each full buffer. */
const hashBuffer = Buffer.allocUnsafeSlow(1024 * 1024)

const clock = systemClock()
const { key, certificate }: { key: string; certificate: string } = workerData
const secureContext = createSecureContext({
  key,
  cert: certificate,
  // Otherwise Node would load all public CA certificates.
  ca: [],
  minVersion: 'TLSv1.3',
  ciphers: 'TLS_AES_128_GCM_SHA256',
})
const sockets = new Map<number, BulkSocket>()
const hashes = new Map<number, FileHash>()

function emit(id: number, event: BulkThreadEvent): void {
  if (event.type === 'closed') sockets.delete(id)
  if (event.type === 'hashed') hashes.delete(id)
  parentPort?.postMessage({ id, ...event }, event.type === 'message' ? [event.frame.buffer] : [])
}

/** Hashes a file from its start while the file is still being filled. */
class FileHash {
  readonly #file: number
  readonly #hash = createHash('sha256')
  #atBytes = 0
  #endBytes = 0
  #isScheduled = false
  #onEnd: ((digest: string) => void) | undefined

  constructor(file: number) {
    this.#file = file
  }

  advance(endBytes: number): void {
    this.#endBytes = endBytes
    if (!this.#isScheduled) setImmediate(() => this.#step())
    this.#isScheduled = true
  }

  /** Finishes hashing and passes the digest to `onEnd`; it is empty if the file could not be read. */
  end(isWanted: boolean, onEnd: (digest: string) => void): void {
    this.#onEnd = onEnd
    this.advance(isWanted ? this.#endBytes : this.#atBytes)
  }

  #step(): void {
    this.#isScheduled = false
    const count = this.#read(Math.min(hashBuffer.byteLength, this.#endBytes - this.#atBytes))
    this.#hash.update(hashBuffer.subarray(0, count))
    this.#atBytes += count
    if (this.#atBytes === this.#endBytes) this.#onEnd?.(this.#hash.digest('hex'))
    else if (count === 0) this.#onEnd?.('')
    else this.advance(this.#endBytes)
  }

  #read(length: number): number {
    try {
      return readSync(this.#file, hashBuffer, 0, length, this.#atBytes)
    } catch {
      return 0
    }
  }
}

function open(id: number, opening: ConnectionSetup): void {
  const othersBytesPerS = (): number =>
    sockets
      .entries()
      .reduce((sum, [other, { bytesPerS }]) => sum + (other === id ? 0 : bytesPerS), 0)
  try {
    sockets.set(
      id,
      new BulkSocket(
        { clock, secureContext, emit: (event) => emit(id, event), othersBytesPerS },
        opening,
      ),
    )
  } catch (error) {
    emit(id, { type: 'closed', reason: messageOf(error) })
  }
}

parentPort?.on('message', (command: BulkThreadCommand) => {
  const { id } = command
  if (command.type === 'open') open(id, command.opening)
  else if (command.type === 'hash') {
    const hash = hashes.getOrInsertComputed(id, () => new FileHash(command.file))
    hash.advance(command.endBytes)
  } else if (command.type === 'endHash')
    hashes.get(id)?.end(command.isWanted, (digest) => emit(id, { type: 'hashed', digest }))
  else sockets.get(id)?.run(command)
})
