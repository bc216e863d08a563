/** Polls a running build for what raises no event: its disk usage, the size of its outputs, and whether it hit the process limit. */
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { attemptStartCtimeMs, readDiskUse, type DiskUse } from './disk-use.ts'
import type { BuildEnd } from '../executor/executor-protocol.ts'
import type { BuildCgroup } from '../cgroups/build-group.ts'

const LOOK_MS = 1000
/** Maximum fraction of time spent on scanning directories, however many files there are. */
const LOOK_SHARE = 0.1

interface WatchedLimits {
  readonly processesMax: number
  readonly maxOutputBytes?: number | undefined
  readonly diskBytes?: number | undefined
}

export class BuildLimitPoller {
  readonly #clock: Clock
  readonly #directory: string
  readonly #cgroup: Pick<BuildCgroup, 'refused'>
  readonly #limits: () => WatchedLimits
  readonly #onEnd: (end: BuildEnd) => void
  readonly #beganAtMs: number
  #timer: Timer | undefined
  #diskDueMs = 0
  #isOver = false

  /** `limits` is called at each poll, and `onEnd` with the limit that was reached. */
  constructor(
    deps: { readonly clock: Clock; readonly cgroup: Pick<BuildCgroup, 'refused'> },
    directory: string,
    limits: () => WatchedLimits,
    onEnd: (end: BuildEnd) => void,
  ) {
    this.#clock = deps.clock
    this.#cgroup = deps.cgroup
    this.#directory = directory
    this.#beganAtMs = attemptStartCtimeMs(directory)
    this.#limits = limits
    this.#onEnd = onEnd
  }

  start(): void {
    this.#timer = this.#clock.setTimer(LOOK_MS, () => this.#look())
  }

  /** Returns the final disk use, and any limit reached since the last poll. All processes must have exited. */
  async finish(): Promise<{ readonly use: DiskUse; readonly end: BuildEnd | undefined }> {
    this.#stop()
    const use = await this.#readDisk()
    return { use, end: this.#judgeProcesses() ?? this.#judgeDisk(use) }
  }

  #stop(): void {
    this.#isOver = true
    this.#timer?.cancel()
  }

  #end(end: BuildEnd | undefined): void {
    if (end === undefined || this.#isOver) return
    this.#stop()
    this.#onEnd(end)
  }

  /** Polls once. The disk scan runs in the background, so that it cannot delay detecting a fork bomb. */
  #look(): void {
    this.start()
    this.#end(this.#judgeProcesses())
    if (!this.#isOver && this.#clock.nowMs() >= this.#diskDueMs) void this.#lookAtDisk()
  }

  async #lookAtDisk(): Promise<void> {
    const beganAtMs = this.#clock.nowMs()
    this.#diskDueMs = Number.POSITIVE_INFINITY
    try {
      this.#end(this.#judgeDisk(await this.#readDisk(() => this.#isOver)))
    } catch (error) {
      this.#end({ kind: 'infrastructure', message: `looking at its disk: ${messageOf(error)}` })
    }
    this.#diskDueMs = beganAtMs + (this.#clock.nowMs() - beganAtMs) / LOOK_SHARE
  }

  #readDisk(isOver = () => false): Promise<DiskUse> {
    return readDiskUse(this.#directory, { beganAtMs: this.#beganAtMs, isOver })
  }

  /** Fails the build after any refused fork, even if it coped: it might not cope on another machine. */
  #judgeProcesses(): BuildEnd | undefined {
    if (this.#cgroup.refused === 0) return undefined
    return { kind: 'limit', limit: 'processes', value: this.#limits().processesMax }
  }

  #judgeDisk({ bytes, outputBytes }: DiskUse): BuildEnd | undefined {
    const { maxOutputBytes, diskBytes } = this.#limits()
    if (maxOutputBytes !== undefined && outputBytes > maxOutputBytes)
      return { kind: 'limit', limit: 'output', value: maxOutputBytes }
    if (diskBytes !== undefined && Math.max(bytes, outputBytes) > diskBytes)
      return { kind: 'limit', limit: 'disk', value: diskBytes }
    return undefined
  }
}
