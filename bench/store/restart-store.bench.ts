/** Measures the startup time of a store with a million blobs: after a clean stop, after a kill, and without its index. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { FsBlobStore } from '../../src/store/fs-blob-store.ts'
import { figure, sized, timed, type Subject } from '../subject.ts'
import { openStore, writeBlobFiles } from './generated-store.ts'

const BLOBS = sized(1_000_000, 100)
/** Number of blobs stored just before the kill. */
const UNSYNCED = sized(1_000, 10)

/** Opens the store, puts some blobs, and dies. */
const KILLED = `
import { systemClock } from ${JSON.stringify(import.meta.resolve('../../src/base/clock.ts'))}
import { openFsBlobStore } from ${JSON.stringify(import.meta.resolve('../../src/store/fs-blob-store.ts'))}
import { pino } from ${JSON.stringify(import.meta.resolve('pino'))}
const store = await openFsBlobStore(
  { clock: systemClock(), log: pino({ level: 'silent' }) },
  { directory: process.argv[1] },
)
for (let at = 0; at < ${UNSYNCED}; at++) await store.put(Buffer.from('killed ' + at))
process.kill(process.pid, 'SIGKILL')
`

/** Times opening, crash recovery, and a full scan like that of garbage collection. */
async function restart(
  directory: string,
): Promise<{ readyMs: number; recoveredMs: number; usageMs: number }> {
  let store: FsBlobStore | undefined
  const readyMs = await timed(async () => {
    store = await openStore(directory)
  })
  const recoveredMs = await timed(async () => store?.recovered)
  const usageMs = await timed(async () => store?.usage())
  const count = store?.stats().count
  if (count !== BLOBS && count !== BLOBS + UNSYNCED) throw new Error(`there are ${count} blobs`)
  await store?.[Symbol.asyncDispose]()
  return { readyMs, recoveredMs, usageMs }
}

export const subject: Subject = {
  name: 'restart-store',
  async run({ signal, log }) {
    const directory = await mkdtemp(join(tmpdir(), 'mesh-bench-'))
    try {
      // The pauses of recovery do not keep a process alive.
      using _ = setInterval(() => undefined, 1_000)
      log(`making ${BLOBS} blobs, which takes a minute`)
      await writeBlobFiles(directory, { count: BLOBS, signal })
      const rebuilt = await restart(directory)
      log(`index rebuilt in ${rebuilt.readyMs.toFixed()} ms`)
      const clean = await restart(directory)
      log(`ready in ${clean.readyMs.toFixed()} ms`)
      const child = spawn(process.execPath, ['--input-type=module', '-e', KILLED, directory], {
        stdio: ['ignore', 'ignore', 'inherit'],
      })
      await once(child, 'exit')
      if (child.signalCode !== 'SIGKILL') throw new Error(`ended with ${child.exitCode}`)
      const killed = await restart(directory)
      return {
        'ready after an orderly stop': figure(clean.readyMs / 1000, 's', 'goal 3'),
        'ready after a kill': figure(killed.readyMs / 1000, 's', 'goal 3'),
        'in order after a kill': figure((killed.readyMs + killed.recoveredMs) / 1000, 's'),
        'a look at all blobs': figure(clean.usageMs / 1000, 's'),
        'ready without an index': figure(rebuilt.readyMs / 1000, 's'),
      }
    } finally {
      // rm(1) is many times faster than `fs.rm`.
      await once(spawn('rm', ['-rf', directory], { stdio: 'inherit' }), 'exit')
    }
  },
}
