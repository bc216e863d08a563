/** With worker threads, no large file operation blocks the main thread. @mesh */
import assert from 'node:assert/strict'
import crypto from 'node:crypto'
import fs, { mkdirSync, mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { openMaterializedTrees } from '../../../src/worker/inputs/materialized.ts'
import { openFileWorkers } from '../../../src/files/threads/file-workers.ts'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { log } from '../../store/support.ts'

const MIB = 1024 * 1024
/** Maximum bytes that the main thread may process in one call. The extra byte detects a longer file. */
const BYTES_PER_CALL_MAX = 64 * 1024 + 1
/** Maximum blocking file system calls per event loop turn. */
const CALLS_PER_TURN_MAX = 2000

/** Instruments file and hash calls on the main thread. Worker threads are unaffected. */
function watchCalls(context: TestContext): { bytesMax: number; callsMax: number } {
  const seen = { bytesMax: 0, callsMax: 0 }
  let calls = 0
  const note = (byteCount: number): void => {
    seen.bytesMax = Math.max(seen.bytesMax, byteCount)
    // The count begins anew with the next turn.
    if (calls === 0) setImmediate(() => (calls = 0))
    seen.callsMax = Math.max(seen.callsMax, ++calls)
  }
  const sizeOf = (data: unknown): number =>
    ArrayBuffer.isView(data) ? data.byteLength : String(data).length
  const watch = <A extends unknown[], R>(
    call: (...args: A) => R,
    bytes: (args: A, result: R) => number = () => 0,
  ): ((...args: A) => R) =>
    function watched(this: unknown, ...args: A): R {
      const result = call.apply(this, args)
      note(bytes(args, result))
      return result
    }
  const { mock } = context
  const { statSync } = fs
  mock.method(
    fs,
    'readSync',
    watch(fs.readSync, (_, count) => count),
  )
  mock.method(
    fs,
    'writeSync',
    watch(fs.writeSync, (_, count) => count),
  )
  mock.method(
    fs,
    'copyFileSync',
    watch(fs.copyFileSync, ([from]) => statSync(from).size),
  )
  mock.method(fs, 'statSync', watch(fs.statSync))
  mock.method(fs, 'lstatSync', watch(fs.lstatSync))
  mock.method(fs, 'openSync', watch(fs.openSync))
  mock.method(fs, 'renameSync', watch(fs.renameSync))
  mock.method(fs, 'linkSync', watch(fs.linkSync))
  mock.method(fs, 'unlinkSync', watch(fs.unlinkSync))
  mock.method(fs, 'readdirSync', watch(fs.readdirSync))
  mock.method(
    crypto,
    'hash',
    watch(crypto.hash, ([, data]) => sizeOf(data)),
  )
  const { createHash } = crypto
  mock.method(crypto, 'createHash', (algorithm: string) => {
    const made = createHash(algorithm)
    mock.method(
      made,
      'update',
      watch(made.update.bind(made), ([data]) => sizeOf(data)),
    )
    return made
  })
  syncBuiltinESMExports()
  context.after(() => {
    mock.restoreAll()
    syncBuiltinESMExports()
  })
  return seen
}

test('files/workers: the main thread does not hash or write large files', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-'))
  context.after(() => rmSync(directory, { recursive: true, force: true }))
  await using workers = openFileWorkers({ clock: systemClock(), log })
  await using store = await openFsBlobStore(
    { clock: systemClock(), log, workers },
    { directory: join(directory, 'store') },
  )
  await using trees = await openMaterializedTrees(
    { clock: systemClock(), store, log, workers },
    { directory: join(directory, 'trees') },
  )
  const output = join(directory, 'out')
  for (let at = 0; at < 2000; at++) {
    if (at % 1000 === 0) mkdirSync(join(output, String(at)), { recursive: true })
    writeFileSync(join(output, String(at - (at % 1000)), `f${at}`), `${at}`)
  }
  writeFileSync(join(output, 'big'), Buffer.alloc(8 * MIB, 'big'), { mode: 0o755 })
  writeFileSync(join(directory, 'file'), '')
  truncateSync(join(directory, 'file'), 40 * MIB)

  const seen = watchCalls(context)
  const stream = async function* (): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < 16; at++) yield Buffer.alloc(MIB, at)
  }
  const [streamed] = await Promise.all([
    store.put(stream()),
    store.put(Buffer.alloc(8 * MIB, 'x')),
    store.putFile(join(directory, 'file'), { move: false }),
  ])
  const entry = await store.putTree(output)
  assert(entry.kind === 'dir')
  const laid = await trees.acquire(entry)
  for await (const piece of (await store.open(streamed.digest)) ?? assert.fail())
    assert.notEqual(piece.byteLength, 0)
  laid.release()

  assert(seen.bytesMax > 0, 'nothing was watched')
  assert(seen.bytesMax <= BYTES_PER_CALL_MAX, `one call took ${seen.bytesMax} bytes`)
  assert(
    seen.callsMax > 0 && seen.callsMax <= CALLS_PER_TURN_MAX,
    `${seen.callsMax} calls in a turn`,
  )
  context.diagnostic(`at most ${seen.bytesMax} bytes in a call, ${seen.callsMax} calls in a turn`)
})
