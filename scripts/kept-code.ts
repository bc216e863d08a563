/**
 * Loads the script of a program in a bundle with the code that an earlier process compiled.
 *
 * What Node keeps of a module by itself are the functions that run while it is loaded. The code that is kept here comes
 * from a process that has done its work, so it has the functions that each start calls.
 */

// An `import` of these would load all that they load on demand, such as the streams of node:fs.
const { readFileSync, renameSync, writeFileSync } = process.getBuiltinModule('node:fs')
const { createRequire, getCompileCacheDir } = process.getBuiltinModule('node:module')
const { Script } = process.getBuiltinModule('node:vm')
const { crc32 } = process.getBuiltinModule('node:zlib')

const SUM_BYTES = 4

export interface Compiled {
  readonly run: () => void
  /** Writes the file with the compiled code, where none fits the script. The caller knows when the process has compiled enough. */
  readonly keep: (() => void) | undefined
}

/** `name` names the file with the compiled code. */
export function loadScript(url: URL, name: string): Compiled {
  const directory = getCompileCacheDir()
  const path = directory === undefined ? undefined : `${directory}/${name}`
  const source = readFileSync(url)
  const kept = path === undefined ? undefined : readKept(path)
  const sourceSum = crc32(source)
  const cachedData = kept ? codeOf(kept, sourceSum) : undefined
  const script = new Script(source.toString(), {
    filename: url.href,
    ...(cachedData === undefined ? {} : { cachedData }),
  })
  const isKept = path === undefined || script.cachedDataRejected === false
  // No closure here may hold the text or the code: each takes 4 MiB of a daemon.
  return {
    run: runScript.bind(undefined, script, url),
    keep: isKept ? undefined : keepCode.bind(undefined, script, path, sourceSum),
  }
}

type Script = InstanceType<typeof Script>

function runScript(script: Script, url: URL): void {
  // A script's own import() is an experimental feature of Node, which would say so to the user.
  script.runInThisContext()(createRequire(url), url, (module: string) => import(module))
}

function readKept(path: string): Buffer | undefined {
  try {
    return readFileSync(path)
  } catch {
    // No code is kept yet at the first start.
    return undefined
  }
}

/**
 * V8 verifies neither that the code is whole nor that it is of this source, so a sum of both follows it. Code that does
 * not begin the buffer would be copied by V8.
 */
function codeOf(kept: Buffer, sourceSum: number): Buffer | undefined {
  const code = kept.subarray(0, -SUM_BYTES)
  const isWhole = code.length > 0 && kept.readUInt32LE(code.length) === crc32(code, sourceSum)
  return isWhole ? code : undefined
}

function keepCode(script: Script, path: string, sourceSum: number): void {
  const code = script.createCachedData()
  const sum = Buffer.alloc(SUM_BYTES)
  sum.writeUInt32LE(crc32(code, sourceSum))
  try {
    writeFileSync(`${path}.new`, Buffer.concat([code, sum]), { mode: 0o600 })
    renameSync(`${path}.new`, path)
  } catch {
    // The next start compiles again.
  }
}
