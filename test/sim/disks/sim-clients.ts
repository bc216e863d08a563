/**
 * The clients that download their requests' outputs, one after another. Some are slow, some vanish on the way, and some
 * are of version 0.6, which sends no reports and gets no promise.
 */
import { sleep } from '../../../src/base/clock.ts'
import type { Request } from '../../../src/scheduler/state/model.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import { DOWNLOAD_REPORT_MS, type DownloadReport } from '../../../src/wire/jobs/download-report.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import type { SimOwner } from '../sim-owner.ts'
import type { Simulation } from '../simulation.ts'
import { blobsOf } from './node-storage.ts'
import type { SimDisks } from './sim-disks.ts'

const LOOK_MS = 500
/** From a LAN to a bad hotel network. */
const BYTES_PER_MS = [100_000, 10_000, 500, 100]

interface Download {
  /** The outputs that the client has begun to read. An open file survives its eviction. */
  readonly begun: Set<Digest>
  /** The coordinator that has heard the last report. */
  heardBy?: SimOwner | undefined
}

const hasOutputs = ({ state }: Request): boolean => state === 'done' || state === 'failed'

const wantedOutputsOf = ({ steps }: Request) =>
  blobsOf(
    steps.values().flatMap(({ isWanted, outputs }) => Object.values((isWanted && outputs) || {})),
  )

export class SimClients {
  readonly counts = { downloads: 0, vanished: 0 }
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

  /** Yields the outputs of ended requests that their clients have asked for, and have yet to read. */
  *awaited(): Generator<[Digest, string]> {
    for (const [id, { begun, heardBy }] of this.#downloads) {
      const request = this.#find(id)
      if (request === undefined || !hasOutputs(request) || heardBy !== this.#sim.owner) continue
      for (const { digest } of wantedOutputsOf(request))
        if (!begun.has(digest)) yield [digest, `an output that the client of ${id} waits for`]
    }
  }

  #find(id: string): Request | undefined {
    return this.#sim.owner?.scheduler.state.requests.get(id)
  }

  #report(id: string, report: Omit<DownloadReport, 'client'> = {}): SimOwner | undefined {
    const owner = this.#find(id) && this.#sim.owner
    owner?.apply({ type: 'download', request: id, client: 'client', ...report })
    return owner
  }

  async #repeatReports(id: string, download: Download): Promise<void> {
    while (this.#downloads.has(id)) {
      download.heardBy = this.#report(id)
      await sleep(this.#sim.clock, download.heardBy ? DOWNLOAD_REPORT_MS : LOOK_MS)
    }
  }

  async follow({ id, takesCopy }: RequestWire): Promise<void> {
    if (takesCopy !== true) return
    const { clock, dice } = this.#sim
    const download: Download = { begun: new Set() }
    const [bytesPerMs, reports] = [dice.pick(BYTES_PER_MS), dice.chance(0.8)]
    const reportsEach = reports && dice.chance(0.3)
    this.#downloads.set(id, download)
    if (reports) this.#sim.await(this.#repeatReports(id, download))
    using _ = { [Symbol.dispose]: () => void this.#downloads.delete(id) }
    for (;;) {
      await sleep(clock, dice.between(1, LOOK_MS))
      const request = this.#find(id)
      if (request === undefined || request.state === 'active') continue
      const next = wantedOutputsOf(request).find(({ digest }) => !download.begun.has(digest))
      if (next === undefined || !hasOutputs(request)) break
      if (dice.chance(0.1)) return void (this.counts.vanished += 1)
      download.begun.add(next.digest)
      if (!this.#disks.read(next.digest)) continue
      await sleep(clock, Math.ceil(next.size / bytesPerMs))
      this.counts.downloads += 1
      if (reportsEach) this.#report(id, { written: [next.digest] })
    }
    if (reports) this.#report(id, { isLast: true })
  }
}
