/**
 * The environment that the caller gave to `mesh`. A shell drops names such as `a-b` and changes others, so bin/mesh passes
 * a copy: MESH_ENVIRON has its process id and a count, and MESH_ENVIRON_0 and so on have the bytes in base64.
 */
import { isUtf8 } from 'node:buffer'
import { readFileSync } from 'node:fs'
import type { Context } from '../../client/invocation/context.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'

/** Matches the variables that bin/mesh and mesh-client.c add for this process. */
const OWN =
  /^MESH_(?:ENVIRON(?:_\d+)?|DESCRIPTORS|NOHUP|OPEN_FILES|OWN_CACHE|NO_RESIDENT|BUILD_SOCKET)$/

function savedCopy(): Buffer | undefined {
  const [pid, length = 0] = (process.env['MESH_ENVIRON'] ?? '').split(' ').map(Number)
  if (pid !== process.pid || !(length > 0)) return undefined
  const pieces = Array.from({ length }, (_, at) => process.env[`MESH_ENVIRON_${at}`])
  return pieces.includes(undefined) ? undefined : Buffer.from(pieces.join(''), 'base64')
}

export function callerEnvironment(): Context['env'] {
  const saved = savedCopy()
    ?.toString()
    .split('\0')
    .flatMap((word) => {
      const at = word.indexOf('=')
      return at > 0 ? [[word.slice(0, at), word.slice(at + 1)] as const] : []
    })
  const isOwn = (name: string): boolean =>
    OWN.test(name) || (name === 'NODE_COMPILE_CACHE' && process.env['MESH_OWN_CACHE'] === '1')
  return Object.fromEntries(saved ?? Object.entries(process.env).filter(([name]) => !isOwn(name)))
}

/** Makes `process.env` the caller's until disposal, for the user's code that runs in this process. */
export function useCallerEnvironment(): Disposable {
  const own = { ...process.env }
  replaceEnvironment(callerEnvironment())
  return { [Symbol.dispose]: () => replaceEnvironment(own) }
}

/** Leaves equal values alone, since an assignment would garble those that are not UTF-8. */
function replaceEnvironment(env: Context['env']): void {
  for (const name of Object.keys(process.env)) if (env[name] === undefined) delete process.env[name]
  for (const [name, value] of Object.entries(env))
    if (value !== undefined && process.env[name] !== value) process.env[name] = value
}

/** Returns the bytes of an argument or a `NAME=value` of this process that Node has garbled, as it is not UTF-8. */
export function originalBytesOf(word: string): Buffer | undefined {
  if (!word.includes('\uFFFD')) return undefined
  return [savedCopy() ?? readOwn('environ'), readOwn('cmdline')]
    .flatMap((list) => list?.toString('latin1').split('\0') ?? [])
    .map((one) => Buffer.from(one, 'latin1'))
    .find((bytes) => !isUtf8(bytes) && bytes.toString() === word)
}

const readOwn = (name: string): Buffer | undefined =>
  ifAccessible(() => readFileSync(`/proc/self/${name}`))
