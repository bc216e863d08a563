/**
 * Buffers that are freed at once. V8 frees a dropped buffer only in a GC, and starts a major one for each 64 MiB of them.
 * That, and the page faults of fresh memory, cost several times as much as filling the buffer.
 */

/** Frees a buffer's memory. All views of it become empty. */
export function freeBuffer(buffer: ArrayBuffer | undefined): void {
  if (buffer?.detached === false) buffer.transfer(0)
}

/** Returns uninitialized memory that is freed on disposal. No view of it may outlive that, and no I/O may still use it. */
export function scratchBuffer(sizeBytes: number): Disposable & { readonly bytes: Buffer } {
  const bytes = Buffer.allocUnsafeSlow(sizeBytes)
  return { bytes, [Symbol.dispose]: () => freeBuffer(bytes.buffer) }
}
