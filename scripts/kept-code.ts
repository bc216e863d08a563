/**
 * Loads a bundled script with a V8 code cache from an earlier process.
 *
 * Node's own compile cache holds only functions that run at load time. This cache is written after the process has done
 * real work, so it also covers lazily compiled functions.
 */

// An `import` of these built-ins would also load their lazy parts, such as the streams of node:fs.
const { readFileSync, renameSync, writeFileSync } = process.getBuiltinModule('node:fs')
const { createRequire, getCompileCacheDir } = process.getBuiltinModule('node:module')
const { Script } = process.getBuiltinModule('node:vm')
const { crc32 } = process.getBuiltinModule('node:zlib')

const SUM_BYTES = 4

export interface Compiled {
  readonly run: () => void
  /** Writes the code cache; undefined if that is not needed. Call this once the process has warmed up. */
  readonly keep: (() => void) | undefined
}

/** Compiles the script, using the code cache file `name` if it is valid. */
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
  // Avoid closures, which would retain the source and the cached code, 4 MiB each in a daemon.
  return {
    run: runScript.bind(undefined, script, url),
    keep: isKept ? undefined : keepCode.bind(undefined, script, path, sourceSum),
  }
}

type Script = InstanceType<typeof Script>

function runScript(script: Script, url: URL): void {
  // Pass in `import`, because import() in a vm script is experimental and prints a warning.
  script.runInThisContext()(createRequire(url), url, (module: string) => import(module))
}

function readKept(path: string): Buffer | undefined {
  try {
    return readFileSync(path)
  } catch {
    // There is no cache at the first start.
    return undefined
  }
}

/**
 * Returns the cached code if its checksum matches, since V8 checks neither integrity nor source. The checksum is a
 * suffix because V8 would copy code at a nonzero offset.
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
