/** Names of the rows on the page of a Bazel build. */
import type { AttemptRow } from '../wire/jobs/build-events.ts'

/** The label of the row with Bazel's profile and execution log. No target can have it. */
export const TOOL_LOGS_LABEL = 'bazel'

type Numbers = NonNullable<AttemptRow['numbers']>

/** Names an attempt of a test. The run and the shard are named if `all` its attempts show that it has several. */
export const attemptNameOf = (numbers: Numbers, all: readonly Numbers[]): string =>
  (['run', 'shard', 'attempt'] as const)
    .filter((key) => key === 'attempt' || all.some((other) => other[key] > 1))
    .map((key) => `${key} ${numbers[key]}`)
    .join(', ')
