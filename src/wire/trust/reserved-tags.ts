/** Tags with a meaning to mesh. They are stored in certificates and tokens. Pure. */
import { formatTimeLimit, parseDuration } from '../../base/units.ts'

const EPHEMERAL_PREFIX = 'ephemeral-'

/** Returns a tag such as `ephemeral-1h`, whose member is removed that long after it was last seen. */
export const ephemeralTag = (forMs: number): string =>
  `${EPHEMERAL_PREFIX}${formatTimeLimit(forMs)}`

/** Returns the duration in a member's ephemeral tag, if it has one. */
export function ephemeralMsOf(tags: readonly string[]): number | undefined {
  const tag = tags.find((each) => each.startsWith(EPHEMERAL_PREFIX))
  return tag === undefined ? undefined : parseDuration(tag.slice(EPHEMERAL_PREFIX.length))
}

/** The tag of a member whose token grants the right to supply the contents of Nix and Guix store paths. */
export const SUPPLY_TAG = 'may-supply'
/** Stored tokens and certificates may have this tag, although no command issues it. It keeps even an operator from supplying. */
export const NO_SUPPLY_TAG = 'no-supply'
