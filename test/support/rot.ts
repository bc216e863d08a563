/** Simulates bit rot in store files, preserving size and modification time. */
import { chmodSync, closeSync, openSync, readSync, utimesSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { sha256 } from '../../src/wire/core/digest.ts'

/** Flips one bit. */
export function rot(path: string, offsetBytes = 0): void {
  chmodSync(path, 0o644)
  const file = openSync(path, 'r+')
  const byte = Buffer.alloc(1)
  readSync(file, byte, 0, 1, offsetBytes)
  writeSync(file, Buffer.of((byte[0] ?? 0) ^ 1), 0, 1, offsetBytes)
  closeSync(file)
  utimesSync(path, 1, 1)
  chmodSync(path, 0o444)
}

export function blobPathAt(
  { directory }: { readonly directory: string },
  bytes: Uint8Array,
): string {
  const digest = sha256(bytes)
  return join(directory, 'store/blob', digest.slice(0, 2), digest)
}

/** Flips a bit in the middle of a node's copy of these bytes. */
export function rotAt(node: { readonly directory: string }, bytes: Uint8Array): void {
  rot(blobPathAt(node, bytes), bytes.byteLength >> 1)
}
