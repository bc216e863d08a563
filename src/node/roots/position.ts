/**
 * A logical position in the history of a mesh's state. etcd revisions are unsuitable, since a restore or copy can move
 * them in either direction.
 */
import * as z from 'zod'

export const StateVersion = z.object({
  /** ID of the root that first wrote the state to etcd, or empty. Versions with different founders are not comparable. */
  founder: z.string(),
  /** Counts terms in steps of one, so that a root elected after an etcd rollback cannot outrank the running leader. */
  term: z.int().min(0),
  /** The term number that is announced to members. */
  announced: z.int().min(0),
  /** The number of writes in this term. */
  count: z.int().min(0),
  /** Time of the last write. Informational only; not used for ordering. */
  atWallMs: z.int().min(0),
})
export type StateVersion = z.infer<typeof StateVersion>

export const INITIAL_STATE_VERSION: StateVersion = {
  founder: '',
  term: 0,
  announced: 0,
  count: 0,
  atWallMs: 0,
}

/** Whether the state at `stored` lacks writes that the state at `seen` had. */
export function isBehind(stored: StateVersion, seen: StateVersion): boolean {
  if (seen.founder === '') return false
  if (stored.founder !== seen.founder) return stored.founder === ''
  return (stored.term - seen.term || stored.count - seen.count) < 0
}
