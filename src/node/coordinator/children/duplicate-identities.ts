/**
 * Detects two machines with one identity, as after cloning a data directory. The connected one stays, the other is
 * refused, and operators are told both addresses. Each daemon run has its own id, which distinguishes a clone from a
 * node that reconnects. Pure.
 */
import { MeshError } from '../../../base/errors.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'

const PEERS_MAX = 10_000
/** Delay before reporting a duplicate identity: a restarted node looks like one until its old link times out. */
const SURE_MS = 15_000
/** A refused duplicate that has not tried to reconnect for this long is assumed to be gone. */
const TOLD_MS = 60_000

interface Start {
  readonly id: string
  /** Human-readable location of the process. */
  readonly where: string
}

interface Refusal {
  readonly text: string
  readonly sinceMs: number
  readonly atMs: number
}

export class DuplicateIdentities {
  /** The last admitted process run of each peer. */
  readonly #starts = new BoundedMap<string, Start>(PEERS_MAX)
  readonly #refusals = new BoundedMap<string, Refusal>(PEERS_MAX)

  /** Registers a connecting node. Throws MESH0115 if `presentId`, the live process run with this identity, differs. */
  arrive(
    { peerId, name }: { readonly peerId: string; readonly name: string },
    start: Start,
    presentId: string | undefined,
    nowMs: number,
  ): void {
    const present = this.#starts.get(peerId)
    if (presentId === undefined || presentId === start.id) {
      if (present?.id !== start.id) this.#starts.set(peerId, start)
      return
    }
    const text = `two machines use the identity of ${name}: ${present?.where} is connected, ${start.where} is refused`
    const before = this.#refusals.get(peerId)
    const goesOn = before !== undefined && nowMs - before.atMs < TOLD_MS
    this.#refusals.set(peerId, { text, sinceMs: goesOn ? before.sinceMs : nowMs, atMs: nowMs })
    throw new MeshError('MESH0115', text, {
      hints: [
        'if one is a copy of the other, give it a key of its own: mesh token create, then there mesh-node join --new-key TOKEN',
        'if one replaces the other, stop the old one',
      ],
    })
  }

  problems(nowMs: number): string[] {
    return [...this.#refusals.values()]
      .filter(({ sinceMs, atMs }) => atMs - sinceMs >= SURE_MS && nowMs - atMs < TOLD_MS)
      .map(({ text }) => `${text}. What to do: mesh explain MESH0115`)
  }
}
