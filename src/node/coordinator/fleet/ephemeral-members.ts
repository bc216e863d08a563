/**
 * Removes ephemeral members from the root's register once their machines are gone: when their parent node has forgotten
 * them, or when they have been offline for their timeout.
 */
import type { Clock } from '../../../base/clock.ts'
import type { Registrar } from '../../trust/registrar.ts'
import { endDrains } from './forget-nodes.ts'
import type { Driver } from '../driver/driver.ts'

/** The name under which the root ends drains of machines that are gone. */
const BY = 'mesh'

interface EphemeralMembersDeps {
  readonly clock: Clock
  readonly driver: Driver
  readonly registrar: Pick<Registrar, 'ephemeral' | 'forget'>
}

interface Seen {
  readonly atMs: number
  /** A scheduler had it in its list of nodes, and decides when it is gone. */
  readonly isListed: boolean
}

export class EphemeralMembers {
  readonly #deps: EphemeralMembersDeps
  /** By peer id; after each heartbeat of ephemeral members alone. */
  #seen = new Map<string, Seen>()

  constructor(deps: EphemeralMembersDeps) {
    this.#deps = deps
  }

  /**
   * The node is gone as soon as it is listed nowhere: it has connected to the root itself, or a node above it has forgotten
   * it.
   */
  expect(peerId: string): void {
    this.#seen.set(peerId, { atMs: this.#deps.clock.nowMs(), isListed: true })
  }

  /** To be called at each heartbeat. */
  async beat(): Promise<void> {
    const { clock, driver, registrar } = this.#deps
    const { nodes, members } = driver.scheduler
    const nowMs = clock.nowMs()
    const seen = new Map<string, Seen>()
    const gone = new Map<string, string>()
    for (const { member, forMs } of registrar.ephemeral) {
      const { holder, name } = member
      const isListed = nodes.has(holder)
      const last = this.#seen.get(holder) ?? { atMs: nowMs, isListed }
      if (isListed || members.of(holder) !== undefined) seen.set(holder, { atMs: nowMs, isListed })
      else if (last.isListed || nowMs - last.atMs >= forMs) gone.set(holder, name)
      else seen.set(holder, last)
    }
    this.#seen = seen
    if (gone.size === 0) return
    await registrar.forget(({ holder }) => gone.has(holder))
    await endDrains(driver, [...gone.values()], BY)
  }
}
