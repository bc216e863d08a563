/** Runs steps one after the other, and keeps what a later run needs to continue. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { z } from 'zod'
import { cpuMsOfEndedChildren } from '../../src/proc/process-stat.ts'
import { SEED_ENV } from '../support/sample.ts'
import { digestsOf, recordPassed } from './changed-scripts.ts'
import type { Step } from './steps.ts'

export const Progress = z.object({ seed: z.int(), left: z.array(z.string()) })

export interface Run {
  readonly root: string
  readonly seed: number
  /** Receives the `Progress` before the first step and after each. */
  readonly progressFile?: string
  /** Returns the command that installs what a step lacks. */
  readonly setUpOf: (step: Step) => string | undefined
  readonly say: (line: string) => void
}

/** What node:test prints for a test or a whole suite that did not run. */
const SKIPPED = /^(?:\s*﹣ |ℹ (?:skipped|todo) [1-9])/

/** Returns why the command failed, or undefined. */
async function failureOf(
  { root, seed, say }: Run,
  command: string,
  args: readonly string[] = [],
): Promise<string | undefined> {
  const child = spawn('sh', ['-c', `${command} "$@"`, 'sh', ...args], {
    cwd: root,
    env: {
      ...process.env,
      PATH: `${join(root, 'node_modules/.bin')}:${process.env['PATH']}:/usr/sbin:/sbin`,
      DEBIAN_FRONTEND: 'noninteractive',
      [SEED_ENV]: String(seed),
    },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  let hasSkipped = false
  createInterface(child.stdout).on('line', (line) => {
    hasSkipped ||= SKIPPED.test(line)
    say(line)
  })
  await once(child, 'close')
  if (child.exitCode !== 0) return `it ended with ${child.exitCode ?? child.signalCode}`
  return hasSkipped ? 'it skipped tests' : undefined
}

/** Stops at the first step that fails, and returns whether all have passed. */
export async function runSteps(steps: readonly Step[], run: Run): Promise<boolean> {
  const { root, seed, progressFile, say } = run
  const keep = (left: readonly Step[]): void => {
    const progress: z.infer<typeof Progress> = { seed, left: left.map(({ name }) => name) }
    if (progressFile !== undefined) writeFileSync(progressFile, JSON.stringify(progress))
  }
  keep(steps)
  for (const [at, step] of steps.entries()) {
    say(`==> ${step.name}, with ${SEED_ENV}=${seed}: ${step.about}`)
    const [startMs, startCpuMs] = [performance.now(), cpuMsOfEndedChildren()]
    const digests = digestsOf(root, step)
    const setUp = run.setUpOf(step)
    if (setUp !== undefined) say(`==> installing: ${setUp}`)
    const failure =
      (setUp === undefined ? undefined : await failureOf(run, setUp)) ??
      (await failureOf(run, step.command, step.files))
    const [wall, cpu] = [performance.now() - startMs, cpuMsOfEndedChildren() - startCpuMs].map(
      (ms) => Math.round(ms / 1000),
    )
    say(`==> ${step.name} took ${wall} s, and ${cpu} s of CPU time`)
    if (failure !== undefined) {
      say(`==> ${step.name} failed: ${failure}`)
      return false
    }
    recordPassed(root, step.name, digests)
    keep(steps.slice(at + 1))
  }
  return true
}
