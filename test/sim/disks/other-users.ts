/** Other users of the mesh, who keep the stores full, and pin some of their files. */
import { hasCode } from '../../../src/base/errors.ts'
import type { Machine } from '../tree/machine.ts'
import { fileOf } from './contents.ts'
import type { SimDisks } from './sim-disks.ts'

/** Pins take at most this share of a quota, and each write at most a quarter of it. */
const PINNED_SHARE = 0.2

export class OtherUsers {
  readonly #disks: SimDisks
  #count = 0

  constructor(disks: SimDisks) {
    this.#disks = disks
  }

  writeUntil(untilMs: number): void {
    const disks = this.#disks
    const { clock, dice } = disks.sim
    const meanMs = dice.pick([300, 1_000, 3_000])
    const writeSoon = (): void =>
      void clock.setTimer(dice.between(1, 2 * meanMs), () => {
        disks.await(this.#write(dice.pick(disks.small)))
        if (clock.nowMs() < untilMs) writeSoon()
      })
    writeSoon()
  }

  /** Writes more than the machine's quota. */
  async fill(machine: Machine): Promise<void> {
    for (let count = 0; count < 5 / PINNED_SHARE; count += 1) await this.#write(machine, 1)
  }

  async #write(machine: Machine, share = this.#disks.sim.dice.fraction()): Promise<void> {
    const disks = this.#disks
    const { dice } = disks.sim
    const { storage } = machine
    const { quotaBytes, pins, records } = disks.diskOf(machine)
    const sizeBytes = Math.ceil((share * quotaBytes * PINNED_SHARE) / 4)
    const file = fileOf(`other ${(this.#count += 1)}`, sizeBytes)
    try {
      await storage?.write(file)
    } catch (error) {
      if (machine.storage === storage && !hasCode(error, 'MESH0503')) throw error
    }
    if (!records.has(file.digest)) return
    const keeper = dice.pick(disks.small)
    if (keeper.spec.isStore && dice.chance(0.2))
      void keeper.storage?.pull({
        method: 'pull',
        entries: [file],
        from: [],
        optional: { earlierBytes: 0 },
      })
    const pinnedBytes = pins.reduce((sum, { size }) => sum + size, sizeBytes)
    if (pinnedBytes > quotaBytes * PINNED_SHARE || !dice.chance(0.1)) return
    machine.storage?.store.pin(file)
    disks.counts.pins += 1
  }
}
