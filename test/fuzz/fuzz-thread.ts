/**
 * Tries one target in a thread of its own, whose heap is limited: one that hangs or swells is seen from
 * outside, which knows by the shared counter where it was.
 */
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { parentPort, workerData } from 'node:worker_threads'
import { z } from 'zod'
import { nextTurn } from '../../src/io/async/map-limited.ts'
import { Finding, open, type Tried } from './fuzz.ts'
import type { Target } from './target.ts'
import { TARGETS } from './targets.ts'

/** A decoder that needs longer for one input has to be looked at. */
const SLOW_MS = 250
/** Of the slowest input so far: others may have had the processor, and garbage may have been collected. */
const SLOW_TRIES = 3
/** Findings of one target, each of another kind, after which it is left. */
const FINDINGS_MAX = 10
const STACK_LINES = 20
/** Part of a run after which everything that is kept for good should be there. */
const WARM_PART = 0.3
/** What may come on top of it. */
const GROWTH_BYTES_MAX = 48 * 1024 * 1024

const Plan = z.object({
  target: z.string(),
  seed: z.int(),
  first: z.int(),
  iterations: z.int(),
  /** After which a machine ends. */
  limitMs: z.number(),
  counter: z.instanceof(SharedArrayBuffer),
})
export type Plan = z.infer<typeof Plan>

export interface Report {
  readonly iterations: number
  readonly ms: number
  /** Inputs that were valid. */
  readonly taken: number
  readonly slowestMs: number
  /** Of heap and buffers, between the time when it was warm and the end. */
  readonly grownBytes: number
  readonly findings: readonly string[]
}

setFlagsFromString('--expose-gc')
const collect: () => void = runInNewContext('gc')

/** What a first collection frees may hold on to more. */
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

  /** Refusals are most of what happens, and half of what one costs is the place that it came from. */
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

  /** The first of each kind. */
  #note(kind: string, text: string): void {
    if (!this.#findings.has(kind)) this.#findings.set(kind, text)
  }
}

const plan = Plan.parse(workerData)
const target = TARGETS.find(({ name }) => name === plan.target)
if (target === undefined) throw new Error(`there is no target ${plan.target}`)
parentPort?.postMessage(await new Run(plan, target).run(), [])
