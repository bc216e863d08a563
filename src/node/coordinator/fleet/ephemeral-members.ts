/**
 * Removes ephemeral members from the root's register once their machines are gone: when their parent node has forgotten
 * them, or when they have been offline for their timeout.
 */
import type { Clock } from '../../../base/clock.ts'
import type { Registrar } from '../../trust/registrar.ts'
import { endDrains } from './forget-nodes.ts'
import type { SchedulerDriver } from '../driver/driver.ts'

/** User name recorded when the root ends the drains of removed machines. */
const BY = 'mesh'

interface EphemeralMembersDeps {
  readonly clock: Clock
  readonly driver: SchedulerDriver
  readonly registrar: Pick<Registrar, 'ephemeral' | 'forget'>
}

interface Seen {
  readonly atMs: number
  /** Whether a scheduler has listed the node. If so, that scheduler decides when the node is gone. */
  readonly isListed: boolean
}

export class EphemeralMembers {
  readonly #deps: EphemeralMembersDeps
  /** Last sighting by peer id. Each heartbeat prunes it to ephemeral members. */
  #seen = new Map<string, Seen>()

  constructor(deps: EphemeralMembersDeps) {
    this.#deps = deps
  }

  /**
   * Marks a node for removal as soon as no scheduler lists it. Called when it connects directly to the root, or when a
   * relay forgets it.
   */
  expect(peerId: string): void {
    this.#seen.set(peerId, { atMs: this.#deps.clock.nowMs(), isListed: true })
  }

  /** Removes the ephemeral members that are gone. Called once per heartbeat. */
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
    if (gone.size > 0) {
      await registrar.forget(({ holder }) => gone.has(holder))
      await endDrains(driver, [...gone.values()], BY)
    }
    this.#seen = seen
  }
}
