/** Records which nodes built a step's outputs and when, for checking against later revocations. */
import type { BuildProvenance, JournalRecord } from '../../wire/work/journal-records.ts'
import { lendersOfResult, type ActionResult } from '../../wire/jobs/result.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import type { Job } from './model.ts'

type ResultAssigned = Extract<JournalRecord, { type: 'pinned' }>

/**
 * Returns the latest time at which a cached result can have been built. Results are stored only if their reported end
 * is within CLOCK_SKEW_MS_MAX of delivery, so a builder cannot backdate one to escape revocation.
 */
export const latestBuildTimeWall = ({
  endedAtWallMs,
}: Pick<ActionResult, 'endedAtWallMs'>): number => endedAtWallMs + CLOCK_SKEW_MS_MAX

/** Returns the field `lenders` of a vote or provenance, which is left out if it is empty. */
export const lendersIn = (lenders: readonly string[] = []): Pick<BuildProvenance, 'lenders'> =>
  lenders.length === 0 ? {} : { lenders }

/**
 * Returns the nodes that built a result, with build times: the vote time if verified, the recorded time if cached, and
 * otherwise now.
 */
export function buildersWithTimes(
  { votes }: Job,
  result: Pick<ActionResult, 'action' | 'extensions'> & {
    readonly builder: Pick<ActionResult['builder'], 'peerId'>
    /** When the cached result's build ended; omitted if the result is not from the action cache. */
    readonly endedAtWallMs?: number
  },
  { agreed, cached, wallMs }: { agreed: number; cached: boolean; wallMs: number },
): Pick<ResultAssigned, 'built' | 'builtToo'> {
  const { peerId } = result.builder
  const { endedAtWallMs } = result
  const madeWall =
    cached && endedAtWallMs !== undefined
      ? Math.min(wallMs, latestBuildTimeWall({ endedAtWallMs }))
      : wallMs
  const own = { by: peerId, atWall: madeWall, ...lendersIn(lendersOfResult(result)) }
  if (votes.length === 0) return { built: own }
  const voters = votes
    .filter(({ action }) => action === result.action)
    .map(({ node, atWall = madeWall, lenders }): BuildProvenance => ({
      by: node.peerId,
      atWall,
      ...lendersIn(lenders),
    }))
  const voter = voters.find(({ by }) => by === peerId)
  // The builder may have voted with another build than the one that made this result.
  const built = voter === undefined ? own : { ...voter, ...lendersIn(own.lenders) }
  const others = voters.filter(({ by }) => by !== peerId).slice(0, agreed - 1)
  return others.length === 0 ? { built } : { built, builtToo: others }
}
