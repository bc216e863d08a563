/** Helpers for meshes whose store nodes have a bucket. */
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { Status } from '../../../src/wire/api/api.ts'
import type { BucketState } from '../../../src/wire/blobs/bucket.ts'
import { Storage } from '../../../src/wire/blobs/storage.ts'
import { until, type Daemon, type Desk } from '../meshes.ts'

/** Waits until the node's own bucket state satisfies `is`. */
export function untilBucket(
  desk: Desk,
  what: string,
  is: (state: BucketState) => boolean,
): Promise<BucketState> {
  return until(what, async () => {
    const { bucket } = (await desk.ask(Storage, '/api/storage')) ?? {}
    return bucket !== undefined && is(bucket) ? bucket : undefined
  })
}

export const untilLoaded = (desk: Desk): Promise<BucketState> =>
  untilBucket(desk, 'the bucket to be read', ({ isLoaded }) => isLoaded)

/** Waits until `mesh status` shows a healthy, fully saved bucket that satisfies `is`. */
export function untilSaved(
  desk: Desk,
  is: (state: BucketState) => boolean = () => true,
): Promise<BucketState> {
  return until('everything to be saved', async () => {
    const { bucket } = (await desk.ask(Status, '/api/status')) ?? {}
    const isCalm = bucket?.isLoaded === true && bucket.waiting + bucket.problems.length === 0
    return isCalm && is(bucket) ? bucket : undefined
  })
}

export function untilProblem(desk: Desk, pattern: RegExp): Promise<string> {
  return until(`the problem ${pattern}`, async () =>
    (await desk.ask(Status, '/api/status'))?.problems.find((problem) => pattern.test(problem)),
  )
}

export async function throwAway(...daemons: readonly Daemon[]): Promise<void> {
  await Promise.all(daemons.map((daemon) => daemon.kill()))
  for (const { directory } of daemons) rmSync(directory, { recursive: true, force: true })
}

/** Runs a command that has to succeed, and returns its output. */
export async function succeed(desk: Desk, ...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await desk.mesh(...args)
  assert.equal(code, 0, stderr)
  return stdout.trim()
}
