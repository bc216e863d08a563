/** Searches the memory of another process. */
import { closeSync, openSync, readFileSync, readSync } from 'node:fs'

const PIECE_BYTES = 4 * 1024 * 1024
/** Matches a mapping's address range, permissions and RSS in smaps; see proc(5). */
const AREA = /^([0-9a-f]+)-([0-9a-f]+) (\S+) .*\n(?:[A-Z].*\n)*?Rss: +(\d+) kB$/gm

/** Reports whether the process's writable memory contains the text. Misses text that spans two reads. */
export function hasInMemory(pid: number, text: string): boolean {
  const memory = openSync(`/proc/${pid}/mem`, 'r')
  const piece = Buffer.alloc(PIECE_BYTES)
  try {
    for (const [, start, end, permissions = '', rss] of readFileSync(
      `/proc/${pid}/smaps`,
      'utf8',
    ).matchAll(AREA)) {
      if (!permissions.startsWith('rw') || rss === '0') continue
      const until = BigInt(`0x${end}`)
      for (let at = BigInt(`0x${start}`); at < until; at += BigInt(PIECE_BYTES)) {
        const length = Number(until - at < PIECE_BYTES ? until - at : PIECE_BYTES)
        const read = readSync(memory, piece, 0, length, at)
        if (piece.subarray(0, read).includes(text)) return true
      }
    }
    return false
  } finally {
    closeSync(memory)
  }
}
