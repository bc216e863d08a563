/** Decides for which wait reasons `mesh why` and the dashboard say when the job will fail. */
import type { JobWaitExplanation } from '../wire/api/api.ts'

/** Wait reasons that do not depend on nodes. */
export const NODELESS: readonly string[] = ['inputs', 'lookup', 'held', 'retry', 'recovery']
/** Wait reasons that are normal queueing and clear on their own. */
const ORDERLY: readonly string[] = ['busy', 'share', 'faster', 'reserved', 'locality']

/** Returns when the job will hit its wait limit, if its reason may never clear on its own. */
export function failureTimeOf({ class: reason, failsAt }: JobWaitExplanation): string | undefined {
  if (reason === null || NODELESS.includes(reason) || ORDERLY.includes(reason)) return undefined
  return failsAt ?? undefined
}
