/**
 * Detects two machines with one identity, as after cloning a data directory. The connected one stays, the other is
 * refused, and operators are told both addresses. Each daemon run has its own id, which distinguishes a clone from a
 * node that reconnects. Pure.
 */
import { MeshError } from '../../../base/errors.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'

const PEERS_MAX = 10_000
/** A node that was restarted may be refused for some seconds, until the end of its old connection is noticed. */
const SURE_MS = 15_000
/** The other machine tries again at least this often: after that it is gone. */
const TOLD_MS = 60_000

interface Start {
  readonly id: string
  /** For people. */
  readonly where: string
}

interface Refusal {
  readonly text: string
  readonly sinceMs: number
  readonly atMs: number
}

export class DuplicateIdentities {
  /** By peer id: the start that was let in last. */
  readonly #starts = new BoundedMap<string, Start>(PEERS_MAX)
  readonly #refusals = new BoundedMap<string, Refusal>(PEERS_MAX)

  /**
   * A node wants to connect, or has done so. `presentId` is the start that is connected now and answers, if there is one.
   * Throws MESH0115 for another one.
   */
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
