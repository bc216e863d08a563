/** The root checks the store paths of each member in turns of their own. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MemberTurns } from '../../src/node/coordinator/paths/member-turns.ts'

test("member turns: one member's slow tasks keep only its own users waiting", async () => {
  const [turns, stop, slow] = [new MemberTurns(1), new AbortController(), Promise.withResolvers()]
  const started: string[] = []
  const run = (user: string, work?: Promise<unknown>) =>
    turns.run({ user }, async () => void (started.push(user), await work), stop.signal)
  const [first, second] = [run('ann/local', slow.promise), run('ann/shared')]
  await run('ci/local')
  assert.deepEqual(started, ['ann/local', 'ci/local'])
  stop.abort(new Error('stopped'))
  slow.resolve(undefined)
  await first
  await assert.rejects(second, /stopped/)
  assert.equal(started.length, 2)
})
