/**
 * Finds the benchmarks and packaging scripts that have changed since their step last passed. `.ci/passed.json` has their
 * digests of that time, since a clone does not know which commits are new.
 */
import { hash } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Step } from './steps.ts'

/** For each step, the digest of each group of its scripts. */
type Digests = Record<string, Record<string, string>>

const RECORD = '.ci/passed.json'

const recordOf = (root: string): Digests => JSON.parse(readFileSync(join(root, RECORD), 'utf8'))

export function digestsOf(root: string, { scripts = {} }: Step): Record<string, string> {
  const digestOf = (files: readonly string[]): string => {
    const texts = [...new Set(files)]
      .toSorted()
      .map((file) => readFileSync(join(root, file), 'utf8'))
    return hash('sha256', JSON.stringify(texts)).slice(0, 12)
  }
  return Object.fromEntries(Object.entries(scripts).map(([key, files]) => [key, digestOf(files)]))
}

/** Returns the steps that have changed scripts, each narrowed to those. */
export function changedSteps(root: string, steps: readonly Step[]): Step[] {
  const record = recordOf(root)
  return steps.flatMap((step) => {
    const keys = Object.entries(digestsOf(root, step))
      .filter(([key, digest]) => record[step.name]?.[key] !== digest)
      .map(([key]) => key)
    return keys.length === 0 ? [] : [{ ...step, command: [step.command, ...keys].join(' ').trim() }]
  })
}

/** Records the digests that a step had before it ran and passed. */
export function recordPassed(root: string, name: string, digests: Record<string, string>): void {
  if (Object.keys(digests).length === 0) return
  const record = { ...recordOf(root), [name]: digests }
  writeFileSync(join(root, RECORD), `${JSON.stringify(record, undefined, 2)}\n`)
}
