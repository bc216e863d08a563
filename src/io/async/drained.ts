/** Backpressure helpers for writable streams that do not leak listeners. */
import type { Writable } from 'node:stream'

/** Resolves when the stream accepts more bytes, or when it is closed. */
export function drained(stream: Writable): Promise<void> {
  if (stream.destroyed || !stream.writableNeedDrain) return Promise.resolve()
  return new Promise((resolve) => {
    const done = (): void => {
      stream.off('drain', done).off('close', done)
      resolve()
    }
    stream.on('drain', done).on('close', done)
  })
}

/** Writes bytes and resolves once they are flushed. Rejects if the stream closes. */
export function writeAndFlush(stream: Writable, bytes: Uint8Array): Promise<void> {
  return new Promise((resolve, reject) => {
    const onClose = (): void => reject(new Error('the reader left'))
    if (stream.destroyed) onClose()
    stream.once('close', onClose)
    stream.write(bytes, (error) => {
      stream.off('close', onClose)
      if (error instanceof Error) reject(error)
      else resolve()
    })
  })
}
