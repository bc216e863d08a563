/** The environment variables that configure `mesh cc`. */
import { availableParallelism } from 'node:os'
import { MeshError } from '../../base/errors.ts'
import { parseSize } from '../../base/units.ts'
import type { Context } from '../../client/invocation/context.ts'
import { cacheDirectoryOf } from '../../client/invocation/user-cache.ts'

const CACHE_BYTES_DEFAULT = 5 * 1024 ** 3
const CPUS = availableParallelism()

export interface CompileSettings {
  /** Whether all compiles run locally, without contacting the mesh. */
  readonly isLocal: boolean
  /** A compile that fails on the mesh, or that the mesh cannot take, runs here. */
  readonly hasFallback: boolean
  /** Maximum number of idle local CPUs to use alongside the mesh. With 0, every cache miss runs remotely. */
  readonly idleCpusMax: number
  /** Whether ThinLTO links get mesh as their distributor. */
  readonly distributesThinLto: boolean
  readonly directory: string
  readonly bytesMax: number
  /** A token for the named cache that holds shared manifests. */
  readonly cacheToken: string | undefined
  /** The file that gets each compile's decisions and times. */
  readonly debugLog: string | undefined
}

/** Reads the settings from the environment. Throws MESH0002 for an invalid value. */
export function settingsOf(env: Context['env']): CompileSettings {
  const read = <T>(
    name: string,
    parse: (text: string) => T | undefined,
    expected: string,
  ): T | undefined => {
    const text = env[name] ?? ''
    const value = text === '' ? undefined : parse(text.trim())
    if (text === '' || value !== undefined) return value
    throw new MeshError('MESH0002', `${name}=${text}: expected ${expected}`)
  }
  const hasFallback = read('MESH_CC_FALLBACK', parseSwitch, '0 or 1') ?? true
  const isLocal = read('MESH_CC_LOCAL', parseSwitch, '0 or 1') ?? false
  const cpus = read(
    'MESH_CC_LOCAL_CPUS',
    (text) => (/^\d+$/.test(text) ? Number(text) : undefined),
    'a number of CPUs',
  )
  return {
    isLocal,
    hasFallback: hasFallback || isLocal,
    idleCpusMax: hasFallback ? Math.min(CPUS, cpus ?? CPUS) : 0,
    cacheToken: read('MESH_CC_CACHE_TOKEN', (text) => text, 'a token'),
    debugLog: read(
      'MESH_CC_LOG',
      (text) => (text.startsWith('/') ? text : undefined),
      'an absolute path',
    ),
    distributesThinLto: read('MESH_CC_THINLTO', parseSwitch, '0 or 1') ?? false,
    directory: cacheDirectoryOf(env, { variable: 'MESH_CC_CACHE', name: 'cc' }),
    bytesMax:
      read(
        'MESH_CC_CACHE_SIZE',
        (text) => (text === '0' ? 0 : parseSize(text)),
        'a size such as 5GiB',
      ) ?? CACHE_BYTES_DEFAULT,
  }
}

export function parseSwitch(text: string): boolean | undefined {
  if (/^(?:1|true|yes|on)$/i.test(text)) return true
  return /^(?:0|false|no|off)$/i.test(text) ? false : undefined
}
