/** Subtests that build on each other. */
import type { TestContext } from 'node:test'

export type Step = (title: string, work: () => Promise<void>) => Promise<void>

/** After a step has failed, the later ones are skipped: each would wait for its time limit. */
export function stepsOf(t: TestContext): Step {
  let hasFailed = false
  return (title, work) =>
    t.test(title, { skip: hasFailed && 'an earlier step has failed' }, async () => {
      hasFailed = true
      await work()
      hasFailed = false
    })
}
