/**
 * `npm run fuzz -- [target...] [--iterations N] [--seed S] [--first I] [--minutes M] [--threads N]` fuzzes each decoder
 * for N iterations and each state machine for M minutes. It prints how to reproduce each finding, and exits with 1 if
 * there is any. bench/results/fuzz.json is updated after each full target, so long runs can be split.
 */
import { Worker } from 'node:worker_threads'
import { circumstances, printTable, readFigures, writeResults } from '../../bench/report.ts'
import { figure, type Figure } from '../../bench/subject.ts'
import { messageOf } from '../../src/base/errors.ts'
import { mapLimited } from '../../src/io/async/map-limited.ts'
import { parseOrExit } from '../support/parse-or-exit.ts'
import type { Plan, Report } from './fuzz-thread.ts'

const USAGE =
  'usage: npm run fuzz -- [target...] [--iterations N] [--seed S] [--first I] [--minutes M] [--threads N]'
const FULL_ITERATIONS = 1_000_000
/** An iteration that takes longer than this counts as hung. */
const STUCK_MS = 60_000
const LOOK_MS = 5_000
const HEAP_MIB_MAX = 1024
/** The stack size of a main thread. Worker threads get more by default. */
const STACK_MIB = 1

const { values, positionals } = parseOrExit(USAGE, {
  allowPositionals: true,
  options: {
    iterations: { type: 'string', default: String(FULL_ITERATIONS) },
    seed: { type: 'string', default: '1' },
    first: { type: 'string', default: '0' },
    minutes: { type: 'string', default: '10' },
    threads: { type: 'string', default: '1' },
  },
})
// Loading the targets takes many seconds.
const { TARGETS } = await import('./targets.ts')
const [iterations = 0, seed = 0, first = 0, minutes = 0, threads = 0] = [
  values.iterations,
  values.seed,
  values.first,
  values.minutes,
  values.threads,
].map(Number)
const names = TARGETS.map(({ name }) => name)
const unknown = positionals.filter((name) => !names.includes(name))
const areNumbers = [iterations, seed, first, minutes, threads].every(
  (value) => Number.isSafeInteger(value) && value >= 0,
)
if (unknown.length > 0 || !areNumbers || threads === 0) {
  process.stderr.write(`${USAGE}\ntargets: ${names.join(', ')}\n`)
  process.exit(2)
}

/** Runs a thread to its end; one that hangs or dies is a finding too. */
async function runTarget(target: string): Promise<Report> {
  const counter = new SharedArrayBuffer(4)
  const plan: Plan = { target, seed, first, iterations, limitMs: minutes * 60_000, counter }
  const thread = new Worker(new URL('fuzz-thread.ts', import.meta.url), {
    workerData: plan,
    resourceLimits: { maxOldGenerationSizeMb: HEAP_MIB_MAX, stackSizeMb: STACK_MIB },
  })
  const count = (): number => Atomics.load(new Int32Array(counter), 0)
  const startedAt = performance.now()
  const ended = Promise.withResolvers<Report>()
  const broken = (why: string): void => {
    const text = `${target}: ${why}\nagain: npm run fuzz -- ${target} --seed ${seed} --first ${first + count()} --iterations 1`
    const ms = performance.now() - startedAt
    const findings = [text]
    ended.resolve({ iterations: count(), ms, taken: 0, slowestMs: 0, grownBytes: 0, findings })
  }
  thread.on('message', (report: Report) => ended.resolve(report))
  thread.on('error', (error) =>
    broken(error instanceof Error ? (error.stack ?? error.message) : messageOf(error)),
  )
  thread.on('exit', () => broken('its thread ended'))
  let seen = { count: -1, atMs: startedAt }
  const looking = setInterval(() => {
    const nowMs = performance.now()
    if (count() !== seen.count) seen = { count: count(), atMs: nowMs }
    else if (nowMs - seen.atMs > STUCK_MS) broken(`did not end within ${STUCK_MS / 1000} s`)
    const perS = Math.round(count() / ((nowMs - startedAt) / 1000))
    process.stderr.write(`${target}: ${count()} of ${iterations}, ${perS}/s\n`)
  }, LOOK_MS)
  const report = await ended.promise
  clearInterval(looking)
  await thread.terminate()
  for (const finding of report.findings) process.stderr.write(`\nFINDING ${finding}\n\n`)
  return report
}

function figuresOf(name: string, report: Report): Record<string, Figure> {
  const isDecoder = TARGETS.some((target) => target.name === name && 'run' in target)
  const inputs = isDecoder ? 'inputs' : 'conversations'
  return {
    [`${name}, ${inputs}`]: { value: report.iterations, unit: inputs },
    ...(isDecoder && {
      [`${name}, valid ones among them`]: figure((100 * report.taken) / report.iterations, '%'),
    }),
    [`${name}, per second`]: figure(report.iterations / (report.ms / 1000), '/s'),
    [`${name}, the slowest`]: figure(report.slowestMs, 'ms'),
    [`${name}, memory that it kept`]: figure(report.grownBytes / 2 ** 20, 'MiB'),
  }
}

const measured = circumstances()
const figures: Record<string, Figure> = {}
let findingCount = 0
const chosen = positionals.length > 0 ? positionals : names
await mapLimited(chosen, threads, async (name) => {
  const report = await runTarget(name)
  findingCount += report.findings.length
  const found = figuresOf(name, report)
  Object.assign(figures, found)
  if (iterations >= FULL_ITERATIONS)
    writeResults('fuzz', {
      subject: 'fuzz',
      ...measured,
      seed,
      figures: { ...readFigures('fuzz'), ...found },
    })
})
printTable('fuzz', figures)
process.exitCode = findingCount > 0 ? 1 : 0
