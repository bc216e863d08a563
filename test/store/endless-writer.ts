/**
 * Stores blobs until it is killed, and prints `HEX SIZE` for each.
 *
 * Arguments: store directory, number of the first blob.
 */
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'

const PIECE_BYTES = 30_000

const [directory = '', first] = process.argv.slice(2)
const log = pino({ level: 'silent' })
const store = await openFsBlobStore({ clock: systemClock(), log }, { directory })
for (let at = Number(first); ; at++) {
  const bytes = Buffer.alloc(at % 3 === 0 ? 100_000 : 3_000, String(at))
  const ref = await store.put(at % 2 === 0 ? pieces(bytes) : bytes)
  process.stdout.write(`${ref.digest} ${ref.size}\n`)
}

async function* pieces(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  for (let from = 0; from < bytes.length; from += PIECE_BYTES)
    yield bytes.subarray(from, from + PIECE_BYTES)
}
