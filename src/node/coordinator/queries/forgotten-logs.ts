/**
 * Locates the log of a job that the scheduler has forgotten, by asking the workers.
 *
 * A worker says whose log it has, and may lie. So its answer yields only the digest that it named itself, and never a
 * ticket, which would open the log of that attempt on any other node.
 */
import { MeshError } from '../../../base/errors.ts'
import { formatTruncatedList } from '../../../base/units.ts'
import { AttemptId } from '../../../wire/core/names.ts'
import { KeptLogQuery, type KeptLog } from '../../../wire/logs/kept-logs.ts'
import type { LogLocation } from '../../../wire/logs/log-messages.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import { permissionDeniedError, type Submitter } from '../../trust/denied.ts'
import { isNamed } from '../children/kept-log-matches.ts'
import type { SubtreeQueries } from '../children/subtree-queries.ts'

/** Maximum number of concurrent searches, each of which is a call to every worker. */
const LOOKUPS_MAX = 32
const NAMED_MAX = 10

interface ForgottenLogsDeps {
  readonly subtreeQueries: Pick<SubtreeQueries, 'keptLogs'>
  readonly mayRead: (principal: Principal, submitter: Submitter) => boolean
  readonly signal: AbortSignal
}

export class ForgottenLogs {
  readonly #deps: ForgottenLogsDeps
  #lookupCount = 0

  constructor(deps: ForgottenLogsDeps) {
    this.#deps = deps
  }

  /**
   * `which` is an attempt's id or number, or "0" for the last. `unknown` is the scheduler's error for `id`. Throws
   * MESH0601, MESH0602, MESH0603 and MESH0211.
   */
  async locate(
    { id, which }: { readonly id: string; readonly which: string },
    principal: Principal,
    unknown: MeshError,
  ): Promise<LogLocation> {
    const { mayRead } = this.#deps
    if (!mayRead(principal, principal)) throw unknown
    const reference = AttemptId.safeParse(which).data ?? id
    const reader = mayRead(principal, { user: '' }) ? undefined : principal
    const query = KeptLogQuery.safeParse({ reference, reader }).data
    if (query === undefined) throw unknown
    const { logs, unsearched } = await this.#ask(query)
    const readable = logs.filter((log) => mayRead(principal, log))
    if (readable.length === 0) {
      // The reader's own log of that name may be on a node that was not searched.
      const [other] = logs
      if (other === undefined || (unsearched.length > 0 && isNamed(other, reference)))
        throw notKeptError(unknown.message, unsearched)
      throw permissionDeniedError(principal, 'readOthers', other.user || undefined)
    }
    const ofJob = attemptsOfOneJob(readable, reference)
    const chosen =
      which === '0' || which === reference
        ? (ofJob.find(({ end }) => end === 'built' || end === 'failed') ?? ofJob[0])
        : ofJob.find(({ n }) => String(n) === which)
    if (chosen === undefined)
      throw notKeptError(`the root has forgotten the attempt ${which} of ${id}`, unsearched)
    const { log: blob, user: _user, holder: _holder, ...kept } = chosen
    return {
      attempt: '',
      peerId: '',
      ticket: '',
      blob,
      isLive: false,
      ended: `${kept.attempt} on ${kept.node}: ${kept.end}`,
      kept: { ...kept, unsearched },
    }
  }

  async #ask(query: KeptLogQuery): ReturnType<SubtreeQueries['keptLogs']> {
    const { subtreeQueries, signal } = this.#deps
    if (this.#lookupCount >= LOOKUPS_MAX)
      throw new MeshError('MESH0211', `the root already looks for ${LOOKUPS_MAX} old logs`, {
        hints: ['try again in a few seconds'],
      })
    this.#lookupCount += 1
    try {
      return await subtreeQueries.keptLogs(query, { depth: 0, signal })
    } finally {
      this.#lookupCount -= 1
    }
  }
}

/** A name means its newest job, and an id must mean a single one. `logs` has the newest first. Throws MESH0602. */
function attemptsOfOneJob(logs: readonly KeptLog[], reference: string): KeptLog[] {
  const exact = logs.find((log) => log.attempt === reference || isNamed(log, reference))
  const jobs = new Map((exact === undefined ? logs : [exact]).map((log) => [log.job, log]))
  if (jobs.size === 1) return logs.filter(({ job }) => jobs.has(job))
  const names = [...jobs.values()].map(({ request, name, job }) => `${request}/${name} (${job})`)
  const listed = formatTruncatedList(names, NAMED_MAX)
  throw new MeshError('MESH0602', `"${reference}" may be any of ${listed}`)
}

function notKeptError(what: string, unsearched: readonly string[]): MeshError {
  const hints = [
    'list the recent jobs: mesh jobs',
    'a node keeps a log for store.keep-logs; an old cache hit has none, so name its build: mesh logs NAME',
  ]
  if (unsearched.length === 0)
    return new MeshError('MESH0601', `${what}, and no node keeps a log of it`, { hints })
  return new MeshError(
    'MESH0601',
    `${what}; its log may be on a node that is offline or silent: ${unsearched.join(', ')}`,
    { hints: ['see the nodes: mesh nodes', ...hints] },
  )
}
