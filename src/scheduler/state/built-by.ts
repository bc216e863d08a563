/**
 * The builders of a step's outputs, which a later revocation is compared with.
 */
import type { Built, Fact } from '../../wire/work/journal-records.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import { SKEW_MS } from '../../wire/trust/greeting.ts'
import type { Job } from './model.ts'

type Pinned = Extract<Fact, { type: 'pinned' }>

/**
 * When a stored result was made at the latest. It says so itself, and is stored only if it does not say more than that
 * before it is handed in: a time that is made up would be passed over by a revocation.
 */
export const madeUntilWall = ({ endedAtWallMs }: Pick<ActionResult, 'endedAtWallMs'>): number =>
  endedAtWallMs + SKEW_MS

/**
 * The builders of a result that `agreed` nodes made. A compared result has the time of its vote, a stored one its own
 * time, and any other was made now.
 */
export function builtBy(
  { votes }: Job,
  result: Pick<ActionResult, 'action'> & {
    readonly builder: Pick<ActionResult['builder'], 'peerId'>
    /** Left out where it is not stored. */
    readonly endedAtWallMs?: number
  },
  { agreed, cached, wallMs }: { agreed: number; cached: boolean; wallMs: number },
): Pick<Pinned, 'built' | 'builtToo'> {
  const { peerId } = result.builder
  const { endedAtWallMs } = result
  const madeWall =
    cached && endedAtWallMs !== undefined
      ? Math.min(wallMs, madeUntilWall({ endedAtWallMs }))
      : wallMs
  if (votes.length === 0) return { built: { by: peerId, atWall: madeWall } }
  const voters = votes
    .filter(({ action }) => action === result.action)
    .map(({ node, atWall = madeWall }): Built => ({ by: node.peerId, atWall }))
  const built = voters.find(({ by }) => by === peerId) ?? { by: peerId, atWall: madeWall }
  const others = voters.filter(({ by }) => by !== peerId).slice(0, agreed - 1)
  return others.length === 0 ? { built } : { built, builtToo: others }
}
