/** Simulated workers and clients around a real root, with direct jobs of a fixed duration. */
import assert from 'node:assert/strict'
import { desiredStateMessage } from '../../../src/node/coordinator/children/desired-message.ts'
import type { SchedulerDriver } from '../../../src/node/coordinator/driver/driver.ts'
import { encodeEventLines } from '../../../src/node/coordinator/driver/event-feed.ts'
import { streamJobResults } from '../../../src/node/coordinator/driver/result-feed.ts'
import { handleSlotReport } from '../../../src/node/coordinator/routes/direct-api.ts'
import type { Attempt, Request } from '../../../src/scheduler/state/model.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import type { Derivation } from '../../../src/wire/jobs/derivation.ts'
import { RequestWire } from '../../../src/wire/work/journal-records.ts'
import { signResult } from '../../../src/wire/jobs/result.ts'
import { SlotJobs, type SlotJob } from '../../../src/wire/work/slot-leases.ts'
import { HEARTBEAT_MS, WorkMessage } from '../../../src/wire/work/work-messages.ts'
import { sessionId, slotJob } from '../../../test/scheduler/direct-world.ts'
import { derivation, environment, requestId, requestWire } from '../../../test/scheduler/samples.ts'
import type { SimClock } from '../../../test/sim/sim-clock.ts'
import { newSigner } from './pulling-nodes.ts'
import { requestView } from '../../../src/scheduler/explain/request-view.ts'
import { parseBody } from '../../../src/wire/routes/route-body.ts'

export const CPUS = 32
export const JOB_MS = 2_000
const PART_MS = 100
const ARGS = ['-c', '-O2', '-g', '-Wall', '-std=c++20', '-Iinclude', '-DNDEBUG', '-o', 'out.o']

export class SlotFarm {
  /** CPU time of the simulated machines, which is not the root's. */
  othersMs = 0
  /** Calls that the root has not answered yet. */
  readonly calls: Promise<unknown>[] = []
  readonly builds = new Map<string, Build>()
  readonly driver: SchedulerDriver
  readonly clock: SimClock

  constructor(driver: SchedulerDriver, clock: SimClock) {
    this.driver = driver
    this.clock = clock
  }

  elsewhere<T>(work: () => T): T {
    const before = process.threadCpuUsage()
    const value = work()
    const { user, system } = process.threadCpuUsage(before)
    this.othersMs += (user + system) / 1_000
    return value
  }
}

/** A client that keeps `width` jobs open. They begin evenly over the duration of one job. */
export class Build {
  readonly cleared: Derivation[] = []
  readonly idle: ((job: Derivation) => void)[] = []
  openCount = 0
  readonly #farm: SlotFarm
  readonly #name: string
  readonly #width: number
  #count = 0

  constructor(farm: SlotFarm, name: string, width: number) {
    this.#farm = farm
    this.#name = name
    this.#width = width
    farm.builds.set(requestId(name), this)
  }

  run(): void {
    this.#farm.clock.setTimer(PART_MS, () => this.run())
    const length = Math.min(
      this.#width - this.openCount,
      Math.ceil((this.#width * PART_MS) / JOB_MS),
    )
    if (length > 0) this.#farm.calls.push(this.#submit(length))
  }

  dispatch(): void {
    for (const job of this.cleared.splice(0, this.idle.length)) this.idle.pop()?.(job)
  }

  async #submit(length: number): Promise<void> {
    const { driver } = this.#farm
    const name = this.#name
    const isFirst = this.#count === 0
    this.openCount += length
    const bytes = this.#farm.elsewhere(() => {
      const jobs = Array.from({ length }, () => {
        const file = `f${(this.#count += 1)}.cc`
        return derivation(file, { args: [...ARGS, file], sources: [name + file] })
      })
      const part = requestWire(`${name} ${this.#count}`, jobs, { partOf: name, user: name })
      return encodeObject(RequestWire, {
        ...part,
        session: sessionId(name),
        sessionJobs: this.openCount,
      })
    })
    const request = await driver.submit(decodeObject(RequestWire, bytes, 'part'))
    assert(request !== undefined)
    JSON.stringify(requestView(driver.scheduler, request, 'root', driver.moment()))
    if (isFirst) void this.#follow(request)
  }

  async #follow(request: Request): Promise<void> {
    const { driver, clock } = this.#farm
    const deps = { driver, clock, ownerName: 'root', turn: () => Promise.resolve() }
    assert(request.inParts !== undefined)
    for await (const events of streamJobResults(
      deps,
      request,
      request.inParts,
      new AbortController().signal,
    )) {
      encodeEventLines(events)
      const names = events.flatMap((event) =>
        event.type === 'results' ? (event.direct?.[0]?.cleared ?? []) : [],
      )
      this.cleared.push(...names.flatMap((name) => request.steps.get(name)?.derivation ?? []))
      this.dispatch()
    }
  }
}

/** A worker that never returns its slots: the benchmark is shorter than a slot's lifetime, and all builds fit. */
export class SlotWorker {
  readonly #farm: SlotFarm
  readonly #signer = newSigner()
  readonly #slots = new Set<string>()
  readonly #jobs = new Map<Derivation, { readonly slot: Attempt; isBuilt: boolean }>()
  #seq = 0
  #ackSeq = 0

  constructor(farm: SlotFarm) {
    this.#farm = farm
  }

  /** `phase`, from 0 to 1, spreads the timers of the workers. */
  start(name: string, phase: number): void {
    const { driver, clock } = this.#farm
    driver.attach(
      { peerId: this.#signer.peerId, name, roles: ['worker'], addresses: [], http: null },
      { mesh: '0', protocols: [] },
      '1',
      { requestDesired: () => this.#receive() },
    )
    this.#sync()
    const beat = (): void => {
      this.#sync()
      clock.setTimer(HEARTBEAT_MS, beat)
    }
    clock.setTimer(Math.round(phase * HEARTBEAT_MS), beat)
    this.#reportIn(Math.round(phase * JOB_MS))
  }

  #sync(): void {
    const bytes = this.#farm.elsewhere(() =>
      encodeObject(WorkMessage, {
        type: 'sync',
        seq: (this.#seq += 1),
        ackSeq: this.#ackSeq,
        state: 'ready',
        note: '',
        environments: [environment()],
        capacity: { cpus: CPUS, memoryBytes: 2 ** 37, diskBytes: 2 ** 40 },
        running: [...this.#slots].map((attempt) => ({
          attempt,
          phase: 'building' as const,
          phases: {},
        })),
        finished: [],
      }),
    )
    const message = decodeObject(WorkMessage, bytes, 'sync')
    if (message.type === 'sync') this.#farm.driver.sync(this.#signer.peerId, message)
  }

  #receive(): void {
    const { driver, clock, builds } = this.#farm
    const { peerId } = this.#signer
    const desired = driver.desiredOf(peerId, (this.#ackSeq += 1))
    if (desired === undefined) return
    encodeObject(
      WorkMessage,
      desiredStateMessage(desired, this.#ackSeq, { peerId, name: 'root' }, () => ({
        hints: [],
        peers: [],
      })),
    )
    for (const { attempt } of desired.grants) {
      const build = builds.get(attempt.job.slot?.like.request.wire.id ?? '')
      assert(build !== undefined, 'no job takes the durable path')
      if (!this.#slots.has(attempt.id)) this.#serve(attempt, build)
      this.#slots.add(attempt.id)
    }
    if (desired.grants.length > 0) clock.setTimer(1, () => this.#sync())
  }

  #serve(slot: Attempt, build: Build): void {
    build.idle.push((job) => {
      this.#jobs.set(job, { slot, isBuilt: false })
      this.#farm.clock.setTimer(JOB_MS, () => {
        this.#jobs.set(job, { slot, isBuilt: true })
        build.openCount -= 1
        this.#serve(slot, build)
      })
    })
    build.dispatch()
  }

  #reportIn(ms: number): void {
    this.#farm.clock.setTimer(ms, () => this.#farm.calls.push(this.#report()))
  }

  async #report(): Promise<void> {
    const node = this.#signer.peerId
    const body = this.#farm.elsewhere(() => {
      const jobs = [...this.#jobs].map(([job, { slot, isBuilt }]): SlotJob => {
        const { result, ...told } = slotJob(slot, job, isBuilt ? 'built' : 'running')
        if (result === undefined || told.finished === undefined) return told
        this.#jobs.delete(job)
        const endedAtWallMs = this.#farm.clock.wallMs()
        told.finished.outcome = {
          kind: 'built',
          result: signResult({ ...result, endedAtWallMs }, this.#signer),
        }
        return told
      })
      return JSON.stringify({
        node,
        jobs: Buffer.from(encodeObject(SlotJobs, jobs)).toString('base64'),
      })
    })
    const principal = { user: 'worker', holder: node, roles: [], tags: [] }
    const call = { verb: 'POST', path: '', body, principal, hops: 0 } as const
    this.#reportIn(
      (
        await handleSlotReport(
          this.#farm.driver,
          parseBody('POST /api/slot-reports', JSON.parse(body)),
          call,
          { selfId: '' },
        )
      ).againMs,
    )
  }
}
