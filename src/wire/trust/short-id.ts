/** Short key fingerprints for visual comparison. */
import { derivedId } from '../../base/random.ts'

/** Returns a 39-bit fingerprint such as `k7q2-w4e6`. It catches mistakes, but not deliberate collisions. */
export function shortId(peerId: string): string {
  const letters = derivedId('', peerId, 8).slice(1)
  return `${letters.slice(0, 4)}-${letters.slice(4)}`
}
