/** Pure functions that convert the end of a build or attempt into the outcome reported to the scheduler. */
import { WATCHED_RESERVE_BYTES } from '../cgroups/executor-groups.ts'
import { constants } from 'node:os'
import { isDiskFull, MeshError, messageOf } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { TooLargeError } from '../../store/disk.ts'
import type { Action } from '../../wire/jobs/action.ts'
import type { AttemptMeasurements, Usage } from '../../wire/jobs/result.ts'
import type { AttemptOutcome, Lease, Limits } from '../../wire/work/work-messages.ts'
import type { BuildEnd, BuildOutcome } from '../executor/executor.ts'
import type { MemoryUse } from '../cgroups/memory-meter.ts'
import { describeExceededLimit, type LimitNames } from '../executor/limit-failure.ts'
import { MissingInputsError } from './inputs.ts'

const MESSAGE_CHARS_MAX = 4096
/** Exit code of a process killed by SIGKILL. */
const KILLED = 137
const SIGNALS: Readonly<Record<string, number>> = constants.signals

export type FailedOutcome = Extract<AttemptOutcome, { kind: 'failed' }>

/** Returns the outcome for a failure of the build itself. The log is attached later. */
export function failedOutcome(
  code: FailedOutcome['code'],
  message: string,
  exitCode: number,
): FailedOutcome {
  return {
    kind: 'failed',
    code,
    message: message.slice(0, MESSAGE_CHARS_MAX).toWellFormed(),
    exitCode: Math.min(255, Math.max(0, exitCode)),
    log: null,
    logTail: '',
  }
}

/** Returns a failure if no node could build the action, otherwise undefined. */
export function invalidActionFailure({ image = [], vm }: Action): FailedOutcome | undefined {
  if (vm?.kernel !== undefined && vm.kernel.kind !== 'dir')
    return failedOutcome(
      'MESH0409',
      `its kernel is a ${vm.kernel.kind}, not a directory with /boot`,
      1,
    )
  const at = image.findIndex(({ kind }) => kind !== 'dir')
  if (at === -1) return undefined
  const what = `layer ${at + 1} of its image is a ${image[at]?.kind}, not a directory`
  return failedOutcome('MESH0406', what, 127)
}

/**
 * Converts the end of a build to an outcome; undefined after exit code 0, when the outputs must still be checked.
 * Throws MESH0505 or MESH0503 for infrastructure failures.
 */
export function outcomeOfBuildEnd(
  { end, memory }: Pick<BuildOutcome, 'end' | 'memory'>,
  of: {
    readonly lease: Lease
    readonly limits: Limits
    readonly limitNames?: LimitNames
    readonly node: string
    readonly signal: AbortSignal
  },
): AttemptOutcome | undefined {
  const { lease } = of
  if (memory?.isOut === true && !(rulesOutResourceExhaustion(end) && !hidesKill(end, memory)))
    return failedOutcome('MESH0404', outOfMemory(lease, memory), exitCodeOf(end) || KILLED)
  switch (end.kind) {
    case 'cancelled':
      return cancelled(of.signal)
    case 'infrastructure':
      throw new MeshError('MESH0505', end.message)
    case 'builder-not-found':
      return { ...failedOutcome('MESH0406', end.message, 127), isBuilderAbsent: end.isAbsent }
    case 'crashed':
      return failedOutcome('MESH0409', end.message, 1)
    case 'signalled':
      return failedOutcome('MESH0401', `ended by ${end.signal}`, exitCodeOf(end))
    case 'limit': {
      if (end.limit === 'disk' && lease.diskBytes === 0)
        throw new TooLargeError(
          `the disk of ${of.node} is full, as far as one build may fill it: ${lease.name} took more than ${formatSize(end.value ?? 0)}; say how much it needs in needs.disk`,
        )
      const { message, ...limit } = describeExceededLimit(end, of.limits, of.limitNames)
      return { ...failedOutcome('MESH0402', message, 1), ...limit }
    }
    case 'exited':
      return end.code === 0 ? undefined : failedOutcome('MESH0401', `exit ${end.code}`, end.code)
  }
}

function outOfMemory({ memoryLimitBytes }: Lease, { peakBytes, from }: MemoryUse): string {
  const seen = `it was seen to have ${formatSize(peakBytes)}`
  const limit =
    memoryLimitBytes === undefined
      ? `the machine had no more, and ${seen}`
      : `its limit is ${formatSize(memoryLimitBytes)}`
  const isBelowLimit = peakBytes <= (memoryLimitBytes ?? Infinity)
  const reserve =
    from === 'sampled' && isBelowLimit
      ? `; a worker without cgroups keeps ${formatSize(WATCHED_RESERVE_BYTES)} of the machine free`
      : ''
  return `a process of it was ended for want of memory: ${limit}${reserve}`
}

/** Returns the build's resource use. If sampling missed the memory peak, uses the RSS of the largest process. */
export function resourceUsageOf(
  { memory, diskBytes = 0 }: Pick<BuildOutcome, 'memory' | 'diskBytes'>,
  usage: Usage,
  speed: number | undefined,
): AttemptMeasurements {
  const isSeen = memory !== undefined && memory.peakBytes >= usage.maxRssBytes
  return {
    memoryBytes: isSeen ? memory.peakBytes : usage.maxRssBytes,
    memoryFrom: isSeen ? memory.from : 'largest-process',
    diskBytes,
    ...(speed === undefined ? {} : { speed }),
  }
}

export function outcomeOfError(error: unknown, signal: AbortSignal): AttemptOutcome {
  if (signal.aborted) return cancelled(signal)
  const message = messageOf(error).slice(0, MESSAGE_CHARS_MAX).toWellFormed()
  if (error instanceof MissingInputsError)
    return { kind: 'missing', inputs: [...error.inputs], message }
  if (error instanceof TooLargeError)
    return { kind: 'infrastructure', code: 'MESH0503', message, isTooLarge: true }
  const isFull = (error instanceof MeshError && error.code === 'MESH0503') || isDiskFull(error)
  return { kind: 'infrastructure', code: isFull ? 'MESH0503' : 'MESH0505', message }
}

function cancelled({ reason }: AbortSignal): AttemptOutcome {
  return reason instanceof MeshError && reason.code === 'MESH0108'
    ? { kind: 'cancelled', isHandedBack: true }
    : { kind: 'cancelled' }
}

/**
 * Detects an OOM kill that exit code 0 may hide, as in the shell's `producer | consumer`. The outputs may be
 * incomplete, and must not be cached.
 */
const hidesKill = (end: BuildEnd, { from }: MemoryUse): boolean =>
  end.kind === 'exited' && from === 'cgroup'

/** Returns true if neither a full disk nor a lack of memory could have ended the build. */
export function rulesOutResourceExhaustion(end: BuildEnd): boolean {
  return (
    end.kind === 'cancelled' || end.kind === 'limit' || (end.kind === 'exited' && end.code === 0)
  )
}

function exitCodeOf(end: BuildEnd): number {
  if (end.kind === 'exited') return end.code
  return end.kind === 'signalled' ? 128 + (SIGNALS[end.signal] ?? 0) : 1
}
