/**
 * Loads the script of a program in a bundle with the code that an earlier process compiled.
 *
 * What Node keeps of a module by itself are the functions that run while it is loaded. The code that is kept here comes
 * from a process that has done its work, so it has the functions that each start calls.
 */

// An `import` of these would load all that they load on demand, such as the streams of node:fs.
const { closeSync, openSync, readSync, renameSync, statSync, writeFileSync } =
  process.getBuiltinModule('node:fs')
const { createRequire, getCompileCacheDir } = process.getBuiltinModule('node:module')
const { Script } = process.getBuiltinModule('node:vm')
const { crc32 } = process.getBuiltinModule('node:zlib')

const SUM_BYTES = 4
/** The code of a script is about as large as its text. Code that is larger by this factor is not used. */
const CODE_PER_TEXT_MAX = 3

export interface Compiled {
  readonly run: () => void
  /** Writes the file with the compiled code, where none fits the script. The caller knows when the process has compiled enough. */
  readonly keep: (() => void) | undefined
}

/** `name` names the file with the compiled code. */
export function loadScript(url: URL, name: string): Compiled {
  const { script, keep } = compile(url, name)
  // A script's own import() is an experimental feature of Node, which would say so to the user.
  const run = (): void =>
    script.runInThisContext()(createRequire(url), url, (module: string) => import(module))
  return { run, keep }
}

type Script = InstanceType<typeof Script>

/** The text and the code are garbage when it returns: each takes 4 MiB of a daemon. */
function compile(url: URL, name: string): Pick<Compiled, 'keep'> & { readonly script: Script } {
  const directory = getCompileCacheDir()
  const path = directory === undefined ? undefined : `${directory}/${name}`
  // One buffer takes the text and then the code, since new pages cost more than reading. Only what is read takes memory.
  const room = Buffer.allocUnsafeSlow(CODE_PER_TEXT_MAX * statSync(url).size)
  const source = readInto(room, url)
  const sourceSum = crc32(source)
  const text = source.toString('latin1')
  const cachedData = path === undefined ? undefined : readCode(room, path, sourceSum)
  const script = new Script(text, {
    filename: url.href,
    ...(cachedData === undefined ? {} : { cachedData }),
  })
  const isKept = path === undefined || script.cachedDataRejected === false
  return { script, keep: isKept ? undefined : keepCode.bind(undefined, script, path, sourceSum) }
}

function readInto(room: Buffer, path: URL | string): Buffer {
  const file = openSync(path, 'r')
  let size = 0
  for (let count; (count = readSync(file, room, { offset: size })) > 0;) size += count
  closeSync(file)
  return room.subarray(0, size)
}

/**
 * V8 verifies neither that the code is whole nor that it is of this source, so a sum of both follows it. Code that does
 * not begin the buffer would be copied by V8.
 */
function readCode(room: Buffer, path: string, sourceSum: number): Buffer | undefined {
  try {
    const bytes = readInto(room, path)
    const code = bytes.subarray(0, -SUM_BYTES)
    return bytes.readUInt32LE(code.length) === crc32(code, sourceSum) ? code : undefined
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
    writeFileSync(`${path}.new`, Buffer.concat([code, sum]), { mode: 0o600 })
    renameSync(`${path}.new`, path)
  } catch {
    // The next start compiles again.
  }
}
