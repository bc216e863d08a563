/**
 * Fuzzes one target in a thread with a limited heap. The parent detects hangs and memory exhaustion, and reads the
 * failing iteration from a shared counter.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { parentPort, workerData } from 'node:worker_threads'
import { z } from 'zod'
import { Finding, open, type Tried } from './fuzz.ts'
import type { Target } from './target.ts'
import { TARGETS } from './targets.ts'

/** An input that takes a decoder longer than this is a finding. */
const SLOW_MS = 250
/** Number of times a slow input is measured, to rule out CPU contention and garbage collection. */
const SLOW_TRIES = 3
/** A target is abandoned after this many distinct findings. */
const FINDINGS_MAX = 10
const STACK_LINES = 20
/** Fraction of the run that counts as warm-up, after which memory use should be stable. */
const WARM_PART = 0.3
/** Maximum memory growth after the warm-up. */
const GROWTH_BYTES_MAX = 48 * 1024 * 1024

const Plan = z.object({
  target: z.string(),
  seed: z.int(),
  first: z.int(),
  iterations: z.int(),
  /** Time limit for a state machine target. */
  limitMs: z.number(),
  counter: z.instanceof(SharedArrayBuffer),
})
export type Plan = z.infer<typeof Plan>

export interface Report {
  readonly iterations: number
  readonly ms: number
  /** Number of inputs that were accepted. */
  readonly taken: number
  readonly slowestMs: number
  /** Growth of heap and buffers since the warm-up. */
  readonly grownBytes: number
  readonly findings: readonly string[]
}

setFlagsFromString('--expose-gc')
const collect: () => void = runInNewContext('gc')

/** Returns the memory in use after several collections, since one does not free everything. */
async function usedBytes(): Promise<number> {
  for (let times = 0; times < 3; times++) {
    collect()
    await nextTurn()
  }
  const { used_heap_size: heap, external_memory: external } = getHeapStatistics()
  return heap + external
}

class Run {
  readonly #plan: Plan
  readonly #target: Target
  readonly #counter: Int32Array
  readonly #findings = new Map<string, string>()
  #taken = 0
  #slowestMs = 0

  constructor(plan: Plan, target: Target) {
    this.#plan = plan
    this.#target = target
    this.#counter = new Int32Array(plan.counter)
  }

  async run(): Promise<Report> {
    await using tried = await open(this.#target)
    if ('run' in this.#target) Error.stackTraceLimit = 0
    const { first, iterations, limitMs } = this.#plan
    const startedAt = performance.now()
    const isOver = (): boolean =>
      this.#findings.size >= FINDINGS_MAX ||
      ('start' in this.#target && performance.now() - startedAt >= limitMs)
    let warmBytes: number | undefined
    let count = 0
    for (; count < iterations && !isOver(); count++) {
      const part = Math.max(count / iterations, (performance.now() - startedAt) / limitMs)
      if (part >= WARM_PART) warmBytes ??= await usedBytes()
      Atomics.store(this.#counter, 0, count)
      await this.#iterate(tried, first + count)
    }
    const ms = performance.now() - startedAt
    const grownBytes = warmBytes === undefined ? 0 : (await usedBytes()) - warmBytes
    if (grownBytes > GROWTH_BYTES_MAX && !('isStore' in this.#target))
      this.#note('memory', `${this.#target.name} keeps ${grownBytes} bytes more than at first`)
    const findings = [...this.#findings.values()]
    return {
      iterations: count,
      ms,
      taken: this.#taken,
      slowestMs: this.#slowestMs,
      grownBytes,
      findings,
    }
  }

  async #iterate(tried: Tried, iteration: number): Promise<void> {
    const { seed } = this.#plan
    try {
      const outcome = tried.iterate(seed, iteration)
      if ((outcome instanceof Promise ? await outcome : outcome) === 'taken') this.#taken++
      const isDecoder = 'run' in this.#target
      let ms = tried.spentMs
      const tries = isDecoder ? SLOW_TRIES : 0
      for (let left = tries; ms > this.#slowestMs && left > 0; left--) {
        await tried.iterate(seed, iteration)
        ms = Math.min(ms, tried.spentMs)
      }
      this.#slowestMs = Math.max(this.#slowestMs, ms)
      if (isDecoder && ms > SLOW_MS)
        this.#note('slow', `${this.#target.name} took ${Math.round(ms)} ms: --first ${iteration}`)
    } catch (error) {
      if (!(error instanceof Finding)) throw error
      const { kind, message } = await this.#placed(tried, iteration, error)
      this.#note(kind, message)
    }
  }

  /** Reruns a finding with stack traces, which are otherwise off because they double the cost of a rejection. */
  async #placed(tried: Tried, iteration: number, finding: Finding): Promise<Finding> {
    if ('start' in this.#target) return finding
    Error.stackTraceLimit = STACK_LINES
    try {
      await tried.iterate(this.#plan.seed, iteration)
      return finding
    } catch (error) {
      return error instanceof Finding ? error : finding
    } finally {
      Error.stackTraceLimit = 0
    }
  }

  /** Records the first finding of each kind. */
  #note(kind: string, text: string): void {
    if (!this.#findings.has(kind)) this.#findings.set(kind, text)
  }
}

const plan = Plan.parse(workerData)
const target = TARGETS.find(({ name }) => name === plan.target)
if (target === undefined) throw new Error(`there is no target ${plan.target}`)
parentPort?.postMessage(await new Run(plan, target).run(), [])
