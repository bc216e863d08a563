/** The failure message of a build that exceeded a limit, and the default disk limit of a build. */
import { formatSize } from '../../base/units.ts'
import type { Limits } from '../../wire/work/work-messages.ts'
import type { BuildEnd } from './executor-protocol.ts'
import { limitAsFields, type LimitFields } from '../../wire/jobs/reached-limit.ts'

/** The exceeded limit, with a `message` that is shown after the build's name. */
interface LimitFailure extends LimitFields {
  readonly message: string
}

/** What a user sets to change a limit: a key of a derivation file, or for Nix and Guix an option. */
export const LIMIT_NAMES = {
  file: { timeout: 'run.timeout', silent: 'run.max-silent', log: 'run.max-log' },
  store: { timeout: '--timeout', silent: '--max-silent-time', log: '--max-build-log-size' },
} as const
export type LimitNames = (typeof LIMIT_NAMES)[keyof typeof LIMIT_NAMES]

export function describeExceededLimit(
  { limit, value = 0, line = '' }: Extract<BuildEnd, { kind: 'limit' }>,
  { timeoutMs, maxSilentMs, maxLogBytes }: Limits,
  names: LimitNames = LIMIT_NAMES.file,
): LimitFailure {
  switch (limit) {
    case 'timeout':
      return {
        message: `ran longer than ${names.timeout} (${timeoutMs / 1000} s) and was killed`,
        ...limitAsFields({ name: limit, value: timeoutMs }),
      }
    case 'silent':
      return {
        message: `printed nothing for ${names.silent} (${maxSilentMs / 1000} s) and was killed`,
        ...limitAsFields({ name: limit, value: maxSilentMs }),
      }
    case 'log':
      return {
        message: `printed more than ${names.log} (${formatSize(maxLogBytes)}) and was killed`,
        ...limitAsFields({ name: limit, value: maxLogBytes }),
      }
    case 'output':
      return {
        message: `made more outputs than run.max-output (${formatSize(value)}) and was killed`,
        ...limitAsFields({ name: limit, value }),
      }
    case 'disk':
      return {
        message: `took more of the disk than needs.disk (${formatSize(value)}) and was killed`,
        ...limitAsFields({ name: limit, value }),
      }
    case 'processes':
      return {
        message: `tried to have more than ${value} processes and was killed`,
        ...limitAsFields({ name: limit, value }),
      }
    case 'fatal':
      return { message: `printed a line that run.fatal names, and was killed: ${line}` }
  }
}

export interface BuildDiskSpace {
  readonly freeBytes: number
  /** The space that the store tries to keep free. */
  readonly floorBytes: number
  /** The size of the cached blobs, which are evicted as builds fill the disk. */
  readonly freeableBytes?: number
}

/**
 * Returns a build's disk limit: the declared size, or else the available space above the store's floor, but at least
 * half of that space, so that a nearly full node can still run small builds. `cost` is the disk space used per byte.
 */
export function diskLimitOf(
  declaredBytes: number,
  space: BuildDiskSpace | undefined,
  cost = 1,
): number | undefined {
  if (declaredBytes > 0) return declaredBytes
  if (space === undefined) return undefined
  const { freeBytes, floorBytes, freeableBytes = 0 } = space
  const availableBytes = freeBytes + freeableBytes
  return Math.floor(Math.max(availableBytes - floorBytes, availableBytes / 2) / cost)
}
