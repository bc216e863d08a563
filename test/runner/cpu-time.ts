/** Passes the CPU time of each test from its process to the runner. */
import { appendFileSync, existsSync, readFileSync } from 'node:fs'
import { afterEach } from 'node:test'
import { TICKS_PER_SECOND } from '../../src/proc/process-stat.ts'
import { statsOfTree } from '../../src/proc/process-tree.ts'

const PROCESSES_MAX = 10_000

/** The titles of a test's parents and its own, joined by ` > `, and its CPU time. */
export type TestTime = readonly [fullName: string, seconds: number]

/** This includes running descendants, and ended ones for which their parents have waited. */
const treeTicks = (): number =>
  statsOfTree(process.pid, PROCESSES_MAX).reduce((sum, { cpuTicks }) => sum + cpuTicks, 0)

/** Has this process append a line to the file after each of its tests. */
export function recordCpuTimes(path: string): void {
  let before = treeTicks()
  afterEach((test) => {
    const now = treeTicks()
    // A process that leaves the tree takes its time with it.
    const seconds = Math.max(0, now - before) / TICKS_PER_SECOND
    before = now
    appendFileSync(path, `${JSON.stringify(['fullName' in test ? test.fullName : '', seconds])}\n`)
  })
}

export function cpuTimesIn(path: string): TestTime[] {
  const lines = existsSync(path) ? readFileSync(path, 'utf8').split('\n').slice(0, -1) : []
  return lines.map((line): TestTime => JSON.parse(line))
}
