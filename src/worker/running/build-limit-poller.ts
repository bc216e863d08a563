/** Polls a running build for what raises no event: its disk usage, the size of its outputs, and whether it hit the process limit. */
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { diskSpaceSync } from '../../io/fs/disk-space.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { attemptStartCtimeMs, readDiskUse, type DiskUse } from './disk-use.ts'
import type { BuildEnd } from '../executor/executor-protocol.ts'
import type { BuildCgroup } from '../cgroups/build-group.ts'

const LOOK_MS = 1000
/**
 * Maximum fractions of time spent on scanning directories, however many files there are. The larger one holds once the
 * file system has lost as much space since the last scan as the build had left.
 */
const LOOK_SHARE = { usual: 0.01, urgent: 0.1 }

interface Deps {
  readonly clock: Clock
  readonly cgroup: Pick<BuildCgroup, 'refused'>
  readonly freeBytesAt?: (directory: string) => number
}

interface Scan {
  readonly beganAtMs: number
  readonly tookMs: number
  /** With less free space than this, the build may have exceeded a limit. */
  readonly safeFreeBytes: number
}

interface WatchedLimits {
  readonly processesMax: number
  readonly maxOutputBytes?: number | undefined
  readonly diskBytes?: number | undefined
}

export class BuildLimitPoller {
  readonly #clock: Clock
  readonly #directory: string
  readonly #freeBytes: () => number
  readonly #cgroup: Pick<BuildCgroup, 'refused'>
  readonly #limits: () => WatchedLimits
  readonly #onEnd: (end: BuildEnd) => void
  readonly #beganAtMs: number
  #timer: Timer | undefined
  #last: Scan = { beganAtMs: -Infinity, tookMs: 0, safeFreeBytes: 0 }
  #isScanning = false
  #isOver = false

  /** `limits` is called at each poll, and `onEnd` with the limit that was reached. */
  constructor(
    { clock, cgroup, freeBytesAt = (path) => diskSpaceSync(path).freeBytes }: Deps,
    directory: string,
    limits: () => WatchedLimits,
    onEnd: (end: BuildEnd) => void,
  ) {
    this.#clock = clock
    this.#cgroup = cgroup
    this.#freeBytes = () => ifAccessible(() => freeBytesAt(directory)) ?? 0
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
    if (!this.#isOver && !this.#isScanning) void this.#lookAtDisk()
  }

  async #lookAtDisk(): Promise<void> {
    const [beganAtMs, last] = [this.#clock.nowMs(), this.#last]
    const allows = (share: number): boolean => beganAtMs >= last.beganAtMs + last.tookMs / share
    if (!allows(LOOK_SHARE.urgent)) return
    this.#isScanning = true
    try {
      const freeBytes = this.#freeBytes()
      if (!allows(LOOK_SHARE.usual) && freeBytes >= last.safeFreeBytes) return
      const use = await this.#readDisk(() => this.#isOver)
      const { maxOutputBytes = Infinity, diskBytes = Infinity } = this.#limits()
      const leftBytes = Math.min(maxOutputBytes - use.outputBytes, diskBytes - use.bytes)
      const tookMs = this.#clock.nowMs() - beganAtMs
      // Evictions hide what a build writes, but only until the disk begins to run full.
      const safeFreeBytes = Math.max(freeBytes - leftBytes, freeBytes / 2)
      this.#last = { beganAtMs, tookMs, safeFreeBytes }
      this.#end(this.#judgeDisk(use))
    } catch (error) {
      this.#end({ kind: 'infrastructure', message: `looking at its disk: ${messageOf(error)}` })
    } finally {
      this.#isScanning = false
    }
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
