/** Matches a reference against the logs that a worker keeps, and ranks the matches. Pure. */
import { stepId } from '../../../scheduler/state/make-request.ts'
import { shortName } from '../../../views/short-name.ts'
import {
  KEPT_LOG_MATCHES_MAX,
  type KeptLog,
  type KeptLogQuery,
} from '../../../wire/logs/kept-logs.ts'
import type { NodeRef } from '../../../wire/work/journal-records.ts'
import type { AttemptRecord } from '../../../worker/attempt/attempt-records.ts'
import { isSubmitter } from '../../trust/denied.ts'

type Subject = Pick<KeptLog, 'request' | 'job' | 'name'>

export const isNamed = ({ name }: Subject, text: string): boolean =>
  name === text || (name.startsWith(text) && shortName(name) === text)

function matcherOf(reference: string): (subject: Subject) => boolean {
  const slash = reference.indexOf('/')
  if (slash === -1)
    return (subject) =>
      isNamed(subject, reference) ||
      (reference.length > 'j-'.length &&
        (subject.job.startsWith(reference) || subject.request.startsWith(reference)))
  const [request, name] = [reference.slice(0, slash), reference.slice(slash + 1)]
  if (request === '') return () => false
  const prefix = request.startsWith('r-') ? request : `r-${request}`
  // A log without an owner has no request, but its job's id is derived from one.
  const job = stepId(prefix, name)
  return (subject) =>
    subject.job === job || (subject.request.startsWith(prefix) && isNamed(subject, name))
}

/** Returns one match for each owner of a log. O(records). */
export function matchKeptLogs(
  records: Iterable<AttemptRecord>,
  reference: string,
  self: NodeRef,
): KeptLog[] {
  const isMeant = matcherOf(reference)
  const found: KeptLog[] = []
  for (const record of records) {
    const { attempt, job, name, system: host, end, startedAtWall, endedAtWall, log } = record
    for (const owner of record.owners ?? [{ request: '', user: '', job, name }])
      if (attempt === reference || isMeant(owner)) {
        const place = { node: self.name, peerId: self.peerId, host }
        found.push({ ...owner, ...place, attempt, end, startedAtWall, endedAtWall, log })
      }
  }
  return found
}

/** Keeps the newest matches. The reader's own come first, so that those of others never crowd them out. */
export function bestKeptLogs(logs: readonly KeptLog[], { reader }: KeptLogQuery): KeptLog[] {
  const rankOf = (log: KeptLog): number => Number(reader !== undefined && isSubmitter(log, reader))
  return logs
    .toSorted((a, b) => rankOf(b) - rankOf(a) || b.endedAtWall - a.endedAtWall)
    .slice(0, KEPT_LOG_MATCHES_MAX)
}
