/** Tells the root about tokens that this node accepts and that expire soon, so that `mesh status` can warn. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import {
  keyOfTokenUse,
  SHORT_TOKEN_MS,
  TOKEN_WARNING_MS,
  type TokenUse,
} from '../../wire/trust/token-use.ts'

const TOKENS_MAX = 1_000
/** Interval between reports of one token. Repeating them makes up for lost reports and restarts of the root. */
const REPORT_GAP_MS = 10 * 60_000

/** Returns the function to call for each accepted token. */
export function tokenUseReporter(
  clock: Clock,
  send: (use: TokenUse) => void,
): (use: TokenUse) => void {
  const reportedAtMs = new BoundedMap<string, number>(TOKENS_MAX)
  return (use) => {
    const leftMs = use.notAfterWallMs - clock.wallMs()
    if (leftMs > TOKEN_WARNING_MS) return
    const key = keyOfTokenUse(use)
    const lastMs = reportedAtMs.get(key)
    // A token does not say when it was made, so one that first appears on its last day counts as short-lived.
    if (lastMs === undefined ? leftMs <= SHORT_TOKEN_MS : clock.nowMs() - lastMs < REPORT_GAP_MS)
      return
    reportedAtMs.setNewest(key, clock.nowMs())
    send(use)
  }
}
