/** The root's API for direct jobs: worker reports, and the response to a part submitted by a session. */
import { MeshError } from '../../../base/errors.ts'
import { plural } from '../../../base/units.ts'
import type { UnrecordedRuns } from '../../../scheduler/state/events.ts'
import {
  isStepUnfinished,
  executingNodeOf,
  type Request,
  type Step,
} from '../../../scheduler/state/model.ts'
import { decodeObject } from '../../../wire/codec/cbor.ts'
import type { DirectSessionUpdate } from '../../../wire/jobs/direct.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import type { SlotReport } from '../../../wire/work/slot-leases.ts'
import { SlotJobs } from '../../../wire/work/slot-leases.ts'
import type { AuditLog } from '../../trust/audit-log.ts'
import type { UserCall } from '../calls/user-call.ts'
import { DirectJobUpdates } from '../driver/direct-job-updates.ts'
import type { SchedulerDriver } from '../driver/driver.ts'

/** Workers report each second; in a large mesh less often, so that the root gets at most 500 reports a second. */
const REPORT_MS = 1_000
const REPORT_MS_PER_NODE = 2
/** Maximum time that the response to a session's first part waits for its jobs' cache lookups. */
const FIRST_PART_MS = 250
/** Maximum time that closing a request waits for the cache lookups of jobs already reported by workers. */
const CLOSE_MS = 2_000

/** Raises a child's allowance by the jobs that its subtree has finished. */
export type JobsFinishedCallback = (peerId: string, jobCount: number) => void

const isLookedUp = (step: Step | undefined): boolean =>
  step === undefined ||
  !isStepUnfinished(step) ||
  (step.job !== undefined && step.job.phase !== 'lookup')

/** Resolves when the report is on disk. Throws MESH0603 if the caller does not run one of the slots. */
export async function handleSlotReport(
  driver: SchedulerDriver,
  body: SlotReport,
  call: UserCall,
  {
    selfId,
    onWork,
  }: { readonly selfId: string; readonly onWork?: JobsFinishedCallback | undefined },
): Promise<{ againMs: number; cancel: string[] }> {
  // The response renews the slots' leases, so it must come from the root, which granted them.
  if (driver.hasParents) throw new MeshError('MESH0120', 'only the root takes reports of slots')
  const { state, nodes, directJobRecorder } = driver.scheduler
  const { node, jobs: bytes } = body
  const jobs = decodeObject(SlotJobs, Buffer.from(bytes, 'base64'), 'jobs of a slot report')
  const sender = call.principal.holder ?? call.via ?? selfId
  const known = jobs.filter(({ slot: id }) => {
    const slot = state.attempts.get(id) ?? state.stoppedSlots.get(id)
    if (slot?.job.slot === undefined) return false
    // A relay may report on behalf of workers that have no certificate.
    const isAllowed = sender === node || sender === slot.node.peerId
    if (isAllowed && executingNodeOf(slot).peerId === node && nodes.has(slot.node.peerId))
      return true
    if (!state.attempts.has(id)) return false
    throw new MeshError('MESH0603', `${call.principal.user} is not known to run the slot ${id}`)
  })
  const before = state.attempts.size
  driver.slotReport(node, known, sender)
  if (call.via !== undefined && state.attempts.size > before)
    onWork?.(call.via, state.attempts.size - before)
  await driver.synced()
  return {
    againMs: Math.max(REPORT_MS, nodes.size * REPORT_MS_PER_NODE),
    cancel: known.flatMap((job) =>
      job.running && directJobRecorder.isUnwanted(job) ? [job.running.attempt] : [],
    ),
  }
}

/** Never rejects. The count comes first, since the log cuts a long note. */
export function auditUnrecordedJobs(
  audit: Pick<AuditLog, 'add'>,
  { request, user, node, jobs }: UnrecordedRuns,
): Promise<void> {
  const names = jobs.map(({ name, jobKey }) => `${name} (${jobKey.slice(0, 12)})`).join(', ')
  const note = `${plural(jobs.length, 'job')} on ${node}: ${names}`
  return audit.add({ by: user, did: 'run-unsubmitted', to: request, note })
}

/** Returns the session state for a submitted part. Later parts get an empty one, to avoid racing the event stream. */
export async function sessionUpdateForPart(
  driver: SchedulerDriver,
  request: Request,
  { id, session, graph }: RequestWire,
): Promise<DirectSessionUpdate | undefined> {
  const found = [...driver.scheduler.sessions.of(request)].find((one) => one.id === session)
  if (found === undefined) return undefined
  if (found.firstPart !== id) return { session: found.id, cleared: [], withheld: [] }
  await driver.until(request, FIRST_PART_MS, () =>
    graph.derivations.every(({ name }) => isLookedUp(request.steps.get(name))),
  )
  const updates = new DirectJobUpdates(driver.scheduler, request).take(driver.moment().nowMs)
  return updates.find((update) => update.session === session)
}

/** Waits for the cache lookups of already reported jobs, which closing the request would otherwise cancel. */
export function awaitReportedJobLookups(driver: SchedulerDriver, request: Request): Promise<void> {
  return driver.until(request, CLOSE_MS, () =>
    [...driver.scheduler.sessions.of(request)].every(({ early }) =>
      early.keys().every((name) => isLookedUp(request.steps.get(name))),
    ),
  )
}
