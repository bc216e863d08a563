/** Records which nodes built a step's outputs and when, for checking against later revocations. */
import type { BuildProvenance, JournalRecord } from '../../wire/work/journal-records.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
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

/**
 * Returns the nodes that built a result, with build times: the vote time if verified, the recorded time if cached, and
 * otherwise now.
 */
export function buildersWithTimes(
  { votes }: Job,
  result: Pick<ActionResult, 'action'> & {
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
  if (votes.length === 0) return { built: { by: peerId, atWall: madeWall } }
  const voters = votes
    .filter(({ action }) => action === result.action)
    .map(({ node, atWall = madeWall }): BuildProvenance => ({ by: node.peerId, atWall }))
  const built = voters.find(({ by }) => by === peerId) ?? { by: peerId, atWall: madeWall }
  const others = voters.filter(({ by }) => by !== peerId).slice(0, agreed - 1)
  return others.length === 0 ? { built } : { built, builtToo: others }
}
