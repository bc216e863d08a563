/** The pins that only one node has: `mesh drain` hands them over, and `mesh nodes revoke` names those that are left. */
import { deadline } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { formatTruncatedList, plural } from '../../base/units.ts'
import type { Client } from '../../client/api/client.ts'
import type { Context } from '../../client/invocation/context.ts'
import { printableLine } from '../../client/text/style.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { DrainView } from '../../wire/api/api.ts'
import { LonePins, ONLY_STORES_HAND_OVER } from '../../wire/caches/hand-over.ts'

/** A stolen machine must not be able to delay its revocation by not answering. */
const BEFORE_REVOCATION_MS = 500
const AFTER_DRAIN_MS = 5_000
const NODES_AT_ONCE = 16

/** Returns `absent` if the root knows no such node, and `unknown` for a node that is offline or silent. */
async function ask(
  client: Client,
  body: { readonly name: string; readonly handsOver: boolean },
  signal: AbortSignal,
): Promise<LonePins | 'absent' | 'unknown'> {
  try {
    signal.throwIfAborted()
    const options = { body, signal, isTriedOnce: true }
    return await raceWithAbort(client.call('POST /api/nodes/pins', LonePins, options), signal)
  } catch (error) {
    return hasCode(error, 'MESH0601') ? 'absent' : 'unknown'
  }
}

/** A client is mostly a person's login, which has no store. */
export const mayHavePins = (role: string): boolean => role === 'store' || role === 'worker'

const late = (): Error => new Error('the node has not answered')

/** Returns undefined if the node does not tell in time. */
export async function askLonePins(
  { clock }: Context,
  client: Client,
  name: string,
): Promise<LonePins | undefined> {
  using limit = deadline(clock, BEFORE_REVOCATION_MS, late)
  const answer = await ask(client, { name, handsOver: false }, limit.signal)
  return typeof answer === 'string' ? undefined : answer
}

const listOf = ({ cids, count }: LonePins): string =>
  `${plural(count, 'pin')} that no other node is known to have: ${printableLine(formatTruncatedList(cids))}`

/** The lines for a node that can no longer hand anything over. */
export function strandedPinLines(name: string, pins: LonePins | undefined): string[] {
  if (pins === undefined)
    return [
      `${name} may have pins that no other node has; before you erase it, mesh-node uninstall --delete-data there names them`,
    ]
  if (pins.count === 0) return []
  return [`${name} has ${listOf(pins)}`, 'to keep one, run on a store node: mesh pin CID']
}

/** Has the drained nodes hand their pins over, and returns what the user should know of that. */
export async function handOverPins(
  { clock }: Context,
  client: Client,
  { nodes }: DrainView,
): Promise<string[]> {
  using limit = deadline(clock, AFTER_DRAIN_MS, late)
  const lines: string[] = []
  const silent: string[] = []
  await mapLimited(nodes, NODES_AT_ONCE, async ({ name, peerId }) => {
    const pins = await ask(client, { name: peerId, handsOver: true }, limit.signal)
    if (pins === 'unknown') silent.push(name)
    if (typeof pins === 'string') return
    if (pins.movedCount > 0)
      lines.push(`${name} has handed ${plural(pins.movedCount, 'pin')} over to a store node`)
    if (pins.count > 0)
      lines.push(
        `${name} has ${listOf(pins)}`,
        ...pins.problems.map((problem) => `  ${printableLine(problem)}`),
        pins.problems.includes(ONLY_STORES_HAND_OVER)
          ? '  before you remove it, run on a store node for each: mesh pin CID'
          : `  before you remove it: mesh nodes check ${name} --hand-over`,
      )
  })
  if (silent.length > 0)
    lines.push(
      `the pins of ${formatTruncatedList(silent)} were not checked; before you remove a node: mesh nodes check NODE --hand-over`,
    )
  return lines
}
