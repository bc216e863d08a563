/**
 * System access for loading the configuration: environment variables, the current user and small files.
 *
 * This is the daemon's only reader of the process environment; tests substitute a fake.
 */
import { closeSync, openSync, readSync } from 'node:fs'
import { homedir, hostname } from 'node:os'
import { hasCode } from '../../base/errors.ts'
import { decodeTextOrThrow } from '../../base/text.ts'

const FILE_BYTES_MAX = 1024 * 1024

export interface ConfigIo {
  readonly cwd: string
  readonly hostname: string
  readonly home: string
  readonly isRoot: boolean
  /** Whether the log goes to a terminal. */
  readonly isTty: boolean
  /** The text of a file; undefined when there is no such file. Throws MESH0201 for a file that is not valid text. */
  readonly readFile: (path: string) => string | undefined
}

export type Env = Readonly<Record<string, string | undefined>>

/** Service manager variables that child processes must not inherit: a build could use them to impersonate the daemon. */
const PRIVATE_VARIABLES = [
  'NOTIFY_SOCKET',
  'WATCHDOG_USEC',
  'WATCHDOG_PID',
  'LISTEN_FDS',
  'LISTEN_PID',
  'LISTEN_FDNAMES',
]

const PROXY_VARIABLES = ['http_proxy', 'https_proxy', 'HTTP_PROXY', 'HTTPS_PROXY']

/**
 * Returns a copy of the environment, and removes the service manager's variables from `process.env`. Also rewrites
 * HOST:PORT proxies there as URLs: curl accepts the short form, but our HTTP client does not.
 */
export function captureEnvironment(): Env {
  const env = { ...process.env }
  for (const name of PRIVATE_VARIABLES) delete process.env[name]
  for (const name of PROXY_VARIABLES)
    if (env[name] && !env[name].includes('://')) process.env[name] = `http://${env[name]}`
  return env
}

const FOR_BUILDS = ['http_proxy', 'https_proxy', 'ftp_proxy', 'all_proxy', 'no_proxy'].flatMap(
  (name) => [name, name.toUpperCase()],
)

export function proxyVariablesIn(env: Env): Record<string, string> {
  const proxies: Record<string, string> = {}
  for (const name of FOR_BUILDS) {
    const value = env[name]
    if (value) proxies[name] = value
  }
  return proxies
}

export function systemConfigIo(env: Env, options: { readonly isTty: boolean }): ConfigIo {
  return {
    cwd: process.cwd(),
    hostname: hostname(),
    home: env['HOME'] || homedir(),
    // Check the UID, since the user may have no name, as in a bare chroot.
    isRoot: process.getuid?.() === 0,
    isTty: options.isTty,
    readFile: readSmallFile,
  }
}

function readSmallFile(path: string): string | undefined {
  let file: number
  try {
    file = openSync(path, 'r')
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR')) return undefined
    throw error
  }
  try {
    const buffer = Buffer.alloc(FILE_BYTES_MAX + 1)
    let length = 0
    for (let count = -1; count !== 0 && length < buffer.length; length += count)
      count = readSync(file, buffer, length, buffer.length - length, null)
    if (length > FILE_BYTES_MAX) throw new Error(`${path} has more than ${FILE_BYTES_MAX} bytes`)
    return decodeTextOrThrow(buffer.subarray(0, length), path)
  } finally {
    closeSync(file)
  }
}
