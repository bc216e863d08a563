/**
 * The clients: they submit, cancel, detach, and download their outputs one after another. Some are slow, some vanish on
 * the way, and some are scripts, which send no reports and get no promise.
 */
import { sleep } from '../../../src/base/clock.ts'
import { requestSourcesOf } from '../../../src/node/coordinator/blobs/local-blob-index.ts'
import type { Request } from '../../../src/scheduler/state/model.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import { DOWNLOAD_REPORT_MS, type DownloadReport } from '../../../src/wire/jobs/download-report.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import type { Driver } from '../tree/driver.ts'
import { partsOf } from '../workload.ts'
import { storedOf, type StoredEntry } from './contents.ts'
import type { DiskPlan } from './disk-workload.ts'
import type { SimDisks } from './sim-disks.ts'

const RETRY_MS = 2_000
/** From a LAN to a bad hotel network. */
const BYTES_PER_MS = [100_000, 10_000, 500, 100]

interface Download {
  /** The outputs that the client has begun to read. An open file survives its eviction. */
  readonly begun: Set<Digest>
  /** The run of the root that has heard the last report. */
  heardBy?: Driver | undefined
}

const hasOutputs = ({ state }: Request): boolean => state === 'done' || state === 'failed'

const wantedOutputsOf = ({ steps }: Request) =>
  storedOf(
    steps.values().flatMap(({ isWanted, outputs }) => Object.values((isWanted && outputs) || {})),
  )

export class SimClients {
  readonly counts = { downloads: 0, vanished: 0, detached: 0 }
  /** The requests whose submission is complete. */
  readonly accepted = new Set<string>()
  readonly cancelled = new Set<string>()
  readonly #disks: SimDisks
  readonly #downloads = new Map<string, Download>()
  /** The sources of each request whose client was told that it may leave. */
  readonly #entrusted = new Map<string, readonly StoredEntry[]>()
  #stayingCount = 0

  constructor(disks: SimDisks) {
    this.#disks = disks
  }

  isDownloading(id: string): boolean {
    return this.#downloads.has(id)
  }

  /** Yields the outputs of ended requests that their clients have asked for, and have yet to read. */
  *awaited(): Generator<[string, StoredEntry]> {
    for (const [id, { begun, heardBy }] of this.#downloads) {
      const request = this.find(id)
      if (request === undefined || !hasOutputs(request) || heardBy !== this.#disks.root.driver)
        continue
      for (const entry of wantedOutputsOf(request)) if (!begun.has(entry.digest)) yield [id, entry]
    }
  }

  /** Yields the sources of unfinished requests whose clients may be gone. */
  *entrusted(): Generator<[string, StoredEntry]> {
    for (const [id, sources] of this.#entrusted)
      if (this.find(id)?.state === 'active') for (const entry of sources) yield [id, entry]
  }

  /** Returns the request as the latest run of the root knows it. */
  find(id: string): Request | undefined {
    return this.#disks.root.scheduler.state.requests.get(id)
  }

  #hasEnded(id: string): boolean {
    return this.#disks.root.driver.isAlive && (this.find(id)?.state ?? 'active') !== 'active'
  }

  async run({ wire, atMs, cancelAtMs, isDetached, isInParts }: DiskPlan): Promise<void> {
    const { sim } = this.#disks
    const { clock } = sim
    const sources = storedOf(requestSourcesOf(wire))
    if (isDetached) this.#stayingCount += 1
    this.#disks.give(sim.machineOf(wire.entry.name), sources)
    await sleep(clock, Math.max(0, atMs - clock.nowMs()))
    for (const part of isInParts ? partsOf(wire) : [wire]) await this.#submit(part)
    this.accepted.add(wire.id)
    if (cancelAtMs !== undefined)
      clock.setTimer(cancelAtMs - atMs, () => this.#disks.await(this.cancel(wire.id)))
    if (isInParts) this.#disks.await(this.#reportUntilClosed(wire.id))
    if (isDetached) await this.#detach(wire.id, sources)
    else if (wire.takesCopy === true) await this.#download(wire.id)
  }

  async #submit(wire: RequestWire): Promise<void> {
    const { clock, dice } = this.#disks.sim
    const answer = { isAccepted: false }
    while (!answer.isAccepted) {
      const { driver, sources } = this.#disks.root
      driver.apply({ type: 'submit', request: wire })
      driver.whenSynced(() => {
        answer.isAccepted = true
        sources.compare()
      })
      await sleep(clock, dice.between(10, RETRY_MS))
    }
  }

  async cancel(id: string): Promise<void> {
    this.cancelled.add(id)
    // A crash may lose the cancellation.
    for (const answer = { isDurable: false }; !answer.isDurable;) {
      const { driver } = this.#disks.root
      driver.apply({ type: 'cancel', request: id })
      driver.whenSynced(() => void (answer.isDurable = true))
      await sleep(this.#disks.sim.clock, RETRY_MS)
    }
  }

  async #reportUntilClosed(id: string): Promise<void> {
    while (!this.#hasEnded(id)) {
      const isLast = this.find(id)?.unsettledCount === 0
      this.#disks.root.driver.apply({ type: 'report', request: id, isLast })
      await sleep(this.#disks.sim.clock, 3_000)
    }
  }

  async #detach(id: string, sources: readonly StoredEntry[]): Promise<void> {
    const disks = this.#disks
    await disks.until(() => this.#hasEnded(id) || this.find(id)?.detachable === true)
    this.#entrusted.set(id, sources)
    this.counts.detached += 1
    this.#stayingCount -= 1
    if (this.#stayingCount === 0) disks.loseForGood(disks.sim.machineOf('laptop'))
  }

  #report(id: string, report: Omit<DownloadReport, 'client'> = {}): Driver | undefined {
    const { driver } = this.#disks.root
    driver.apply({ type: 'download', request: id, client: 'client', ...report })
    return driver.isAlive ? driver : undefined
  }

  async #repeatReports(id: string, download: Download): Promise<void> {
    while (this.#downloads.has(id)) {
      const heardBy = this.#report(id)
      download.heardBy = heardBy ?? download.heardBy
      await sleep(this.#disks.sim.clock, heardBy ? DOWNLOAD_REPORT_MS : RETRY_MS)
    }
  }

  async #download(id: string): Promise<void> {
    const disks = this.#disks
    const { clock, dice } = disks.sim
    const download: Download = { begun: new Set() }
    const [bytesPerMs, reports] = [dice.pick(BYTES_PER_MS), dice.chance(0.8)]
    const reportsEach = reports && dice.chance(0.3)
    this.#downloads.set(id, download)
    if (reports) disks.await(this.#repeatReports(id, download))
    using _ = { [Symbol.dispose]: () => void this.#downloads.delete(id) }
    for (;;) {
      await sleep(clock, dice.between(1, 500))
      await disks.until(() => this.#hasEnded(id))
      const request = this.find(id)
      if (request === undefined || !hasOutputs(request)) break
      const next = wantedOutputsOf(request).find(({ digest }) => !download.begun.has(digest))
      if (next === undefined) break
      if (dice.chance(0.1)) return void (this.counts.vanished += 1)
      download.begun.add(next.digest)
      const blobs = disks.contents.blobsOf([next])
      if (!blobs.every(({ digest }) => disks.read(digest))) continue
      await sleep(clock, Math.ceil(blobs.reduce((sum, { size }) => sum + size, 0) / bytesPerMs))
      this.counts.downloads += 1
      if (reportsEach) this.#report(id, { written: [next.digest] })
    }
    if (reports) this.#report(id, { isLast: true })
  }
}
