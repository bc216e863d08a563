/** What a run of clang-tidy has printed, in the order in which it did. Pure. */
import type { Result } from '../job/result.ts'
import type { Trace } from '../trace/trace.ts'
import { because, type UncachedReason } from '../local/local-reason.ts'

export type Printed = readonly [stream: 'stdout' | 'stderr', bytes: Buffer]

/** Splits both streams where the trace says that clang-tidy changed between them. */
export function inPrintedOrder(
  { stdout, stderr }: Pick<Result, 'stdout' | 'stderr'>,
  { streamChanges }: Pick<Trace, 'streamChanges'>,
): Printed[] {
  const ends = streamChanges
    .map((line) => line.split(' ').map((count) => Number(count) || 0))
    .map(([out = 0, err = 0]) => ({ out, err }))
    .toSorted((a, b) => a.out - b.out || a.err - b.err)
  let [outAt, errAt] = [0, 0]
  return [...ends, { out: stdout.length, err: stderr.length }]
    .flatMap(({ out, err }): Printed[] => [
      ['stdout', stdout.subarray(outAt, (outAt = Math.max(outAt, out)))],
      ['stderr', stderr.subarray(errAt, (errAt = Math.max(errAt, err)))],
    ])
    .filter(([, bytes]) => bytes.length > 0)
}

/**
 * A worker lacks the directories that mesh did not foresee, and the driver drops those before the trace begins. So only
 * this machine may say that a header or a compile command is missing.
 */
export function findMissingInput({
  stdout,
  stderr,
}: Pick<Result, 'stdout' | 'stderr'>): UncachedReason | undefined {
  if (/' file not found.*\[clang-diagnostic-error\]/.test(stdout.toString('latin1')))
    return because('missingHeader')
  return /compilation database|^Skipping /m.test(stderr.toString('latin1'))
    ? because('missingCompileCommand')
    : undefined
}
