/** The clients that download their requests' outputs, one after another. Some are slow, and some vanish on the way. */
import { sleep } from '../../../src/base/clock.ts'
import type { Request } from '../../../src/scheduler/state/model.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import type { Simulation } from '../simulation.ts'
import { blobsOf } from './node-storage.ts'
import type { SimDisks } from './sim-disks.ts'

const LOOK_MS = 500
/** From a LAN to a bad hotel network. */
const BYTES_PER_MS = [100_000, 10_000, 500, 100]

interface Download {
  /** The outputs that the client has begun to read. An open file survives its eviction. */
  readonly begun: Set<Digest>
}

const wantedOutputsOf = ({ steps }: Request) =>
  blobsOf(
    steps.values().flatMap(({ isWanted, outputs }) => Object.values((isWanted && outputs) || {})),
  )

export class SimClients {
  downloadCount = 0
  vanishedCount = 0
  readonly #sim: Simulation
  readonly #disks: SimDisks
  readonly #downloads = new Map<string, Download>()

  constructor(sim: Simulation, disks: SimDisks) {
    this.#sim = sim
    this.#disks = disks
  }

  get areDone(): boolean {
    return this.#downloads.size === 0
  }

  /** Whether the request's client has not said that it has its outputs. */
  mayHold(id: string): boolean {
    return this.#downloads.has(id)
  }

  /** Yields the outputs of ended requests that their clients have yet to read. */
  *awaited(): Generator<[Digest, string]> {
    for (const [id, { begun }] of this.#downloads) {
      const request = this.#find(id)
      if (request?.takesCopy !== true || !['done', 'failed'].includes(request.state)) continue
      for (const { digest } of wantedOutputsOf(request))
        if (!begun.has(digest))
          yield [digest, `an output that a client waits for: ${id} (${request.state})`]
    }
  }

  #find(id: string): Request | undefined {
    return this.#sim.owner?.scheduler.state.requests.get(id)
  }

  async follow({ id, takesCopy }: RequestWire): Promise<void> {
    if (takesCopy !== true) return
    const { clock, dice } = this.#sim
    const begun = new Set<Digest>()
    const bytesPerMs = dice.pick(BYTES_PER_MS)
    this.#downloads.set(id, { begun })
    for (;;) {
      await sleep(clock, dice.between(1, LOOK_MS))
      const request = this.#find(id)
      if (request === undefined || (request.state === 'active' && request.takesCopy)) continue
      const next = wantedOutputsOf(request).find(({ digest }) => !begun.has(digest))
      if (next === undefined || !request.takesCopy || request.state === 'cancelled') break
      if (dice.chance(0.1)) {
        this.vanishedCount += 1
        break
      }
      begun.add(next.digest)
      if (!this.#disks.read(next.digest)) continue
      await sleep(clock, Math.ceil(next.size / bytesPerMs))
      this.downloadCount += 1
    }
    this.#downloads.delete(id)
  }
}
