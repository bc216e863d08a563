/**
 * The result of a successful compile, and its form as one blob: the output of `wc -c` for all files, an empty line, and the
 * files one after the other. A shell can write that with two programs, and one blob is fetched in one request. Pure.
 */

export interface Result {
  readonly stdout: Buffer
  readonly stderr: Buffer
  readonly trace: Buffer
  /** Output files, keyed by their paths in the job. */
  readonly files: ReadonlyMap<string, Buffer>
}

export const STDOUT_FILE = '/build/work/stdout'
export const STDERR_FILE = '/build/work/stderr'
export const TRACE_FILE = '/build/work/trace'

export function encodeResult({ stdout, stderr, trace, files }: Result): Buffer {
  const all = [[STDOUT_FILE, stdout], [STDERR_FILE, stderr], [TRACE_FILE, trace], ...files] as const
  const total = all.reduce((sum, [, bytes]) => sum + bytes.byteLength, 0)
  const lines = [...all.map(([path, bytes]) => `${bytes.byteLength} ${path}`), `${total} total`]
  return Buffer.concat([Buffer.from(`${lines.join('\n')}\n\n`), ...all.map(([, bytes]) => bytes)])
}

/** Returns undefined if the bytes are malformed. */
export function decodeResult(bytes: Buffer): Result | undefined {
  const headEnd = bytes.indexOf('\n\n')
  if (headEnd < 0) return undefined
  const files = new Map<string, Buffer>()
  let at = headEnd + 2
  for (const line of bytes.toString('utf8', 0, headEnd).split('\n').slice(0, -1)) {
    const [, size, path] = /^ *(\d+) (.+)$/.exec(line) ?? []
    if (path === undefined) return undefined
    files.set(path, bytes.subarray(at, (at += Number(size))))
  }
  const [stdout, stderr, trace] = [STDOUT_FILE, STDERR_FILE, TRACE_FILE].map((path) => {
    const contents = files.get(path)
    files.delete(path)
    return contents
  })
  return at === bytes.byteLength
    ? stdout && stderr && trace && { stdout, stderr, trace, files }
    : undefined
}
