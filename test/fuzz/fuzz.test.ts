/** A short, seeded fuzzing run. `npm run fuzz` tries millions of new inputs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { FIRST_SEED } from '../support/sample.ts'
import { open } from './fuzz.ts'
import { TARGETS } from './targets.ts'

const SEED = FIRST_SEED + 1
const ITERATIONS = 100

for (const target of TARGETS) {
  const { name, testIterations = ITERATIONS } = target
  if ('samples' in target)
    test(`fuzz ${name}: the seed samples are valid`, async () => {
      assert(target.samples.length > 0)
      for (const sample of target.samples) await target.run(sample)
    })
  if (testIterations > 0)
    test(`fuzz ${name}: every input is accepted or cleanly rejected`, async () => {
      await using tried = await open(target)
      for (let iteration = 0; iteration < testIterations; iteration++)
        await tried.iterate(SEED, iteration)
    })
}
