/** Whether a job still waits for the same reason, so that a log tells each reason once. */
import type { JobView } from '../../wire/api/api.ts'

type Reason = NonNullable<JobView['why']>

/** `15 s`, `4m12s`, `2 days`: these go on while the reason stays. */
const TIME = /\d+(?:\.\d+)? ?(?:ms|[smhd]|days)(?![A-Za-z])/g

export const isSameReason = (one: Reason | undefined, other: Reason): boolean =>
  one?.class === other.class && one.text.replaceAll(TIME, '') === other.text.replaceAll(TIME, '')
