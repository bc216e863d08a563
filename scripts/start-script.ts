/**
 * Starts `mesh-node` of a bundle: the script `main.cjs` beside this module, with the code that an earlier process compiled.
 *
 * What Node keeps of a module by itself are the functions that run while it is loaded. The code that is kept here comes
 * from a daemon that has run for a while, so it has the functions that each start calls.
 */
import { readFileSync, renameSync, writeFileSync } from 'node:fs'
import { createRequire, getCompileCacheDir } from 'node:module'
import { join } from 'node:path'
import { Script } from 'node:vm'
import { crc32 } from 'node:zlib'
import { resetHeapFlags } from '../src/node/process/heap-flags.ts'

/** A daemon is ready by then. */
const KEEP_AFTER_MS = 5_000
const SUM_BYTES = 4

const filename = join(import.meta.dirname, 'main.cjs')
// V8 takes compiled code only where its flags are those of the process that made it.
resetHeapFlags()
compile().runInThisContext()(createRequire(filename), filename)

/** The text and the code are garbage when it returns: each takes 4 MiB. */
function compile(): Script {
  const source = readFileSync(filename)
  const directory = getCompileCacheDir()
  const path = directory === undefined ? undefined : join(directory, 'mesh-node')
  const sourceSum = crc32(source)
  const cachedData = path === undefined ? undefined : readCode(path, sourceSum)
  const script = new Script(source.toString('latin1'), {
    filename,
    ...(cachedData === undefined ? {} : { cachedData }),
  })
  if (path !== undefined && script.cachedDataRejected !== false)
    setTimeout(keepCode, KEEP_AFTER_MS, script, path, sourceSum).unref()
  return script
}

/** V8 verifies neither that the code is whole nor that it is of this source, so a sum of both stands before it. */
function readCode(path: string, sourceSum: number): Buffer | undefined {
  try {
    const bytes = readFileSync(path)
    const code = bytes.subarray(SUM_BYTES)
    return bytes.readUInt32LE() === crc32(code, sourceSum) ? code : undefined
  } catch {
    // None is kept yet.
    return undefined
  }
}

function keepCode(script: Script, path: string, sourceSum: number): void {
  const code = script.createCachedData()
  const sum = Buffer.alloc(SUM_BYTES)
  sum.writeUInt32LE(crc32(code, sourceSum))
  try {
    writeFileSync(`${path}.new`, Buffer.concat([sum, code]), { mode: 0o600 })
    renameSync(`${path}.new`, path)
  } catch {
    // The next start compiles again.
  }
}
