/** Compares the wait reasons of a job, so that each reason is printed once. */
import type { JobView } from '../../wire/api/api.ts'

type Reason = NonNullable<JobView['why']>

/** Matches durations such as `15 s`, `4m12s` and `2 days`, which change while the reason stays the same. */
const TIME = /\d+(?:\.\d+)? ?(?:ms|[smhd]|days)(?![A-Za-z])/g

export const isSameWaitReason = (one: Reason | undefined, other: Reason): boolean =>
  one?.class === other.class && one.text.replaceAll(TIME, '') === other.text.replaceAll(TIME, '')
