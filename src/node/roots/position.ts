/** How far the state of a mesh has come. etcd's revisions cannot say that: a restore or a copy sets them back, or ahead. */
import * as z from 'zod'

export const Position = z.object({
  /** The instance that brought the state into etcd; empty before that. Positions of two founders are unrelated. */
  founder: z.string(),
  /** Terms are counted one by one, so a root that wins on an older state does not overtake the leader. */
  term: z.int().min(0),
  /** The number by which members know this term. */
  announced: z.int().min(0),
  /** The number of writes in this term. */
  count: z.int().min(0),
  /** The time of the last write. It orders nothing. */
  atWallMs: z.int().min(0),
})
export type Position = z.infer<typeof Position>

export const NO_POSITION: Position = { founder: '', term: 0, announced: 0, count: 0, atWallMs: 0 }

/** Whether the state at `stored` lacks writes that the state at `seen` had. */
export function isBehind(stored: Position, seen: Position): boolean {
  if (seen.founder === '') return false
  if (stored.founder !== seen.founder) return stored.founder === ''
  return (stored.term - seen.term || stored.count - seen.count) < 0
}
