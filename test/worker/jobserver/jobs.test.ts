/** The file from which a running build reads its CPU count, in each sandbox. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { CPU_COUNT_FILE } from '../../../src/worker/executor/executor-protocol.ts'
import { Builds, readRun, whyNot } from '../builds.ts'

/** Prints the CPU count on each change, until it is 3. */
const WATCH = `last=
while :; do
  read now < "$MESH_JOBS_FILE" || exit 9
  if [ "$now" != "$last" ]; then echo "$now"; last=$now; fi
  [ "$now" = 3 ] && exit 0
  sleep 0.02
done`
const env = { PATH: '/usr/bin:/bin', MESH_JOBS_FILE: CPU_COUNT_FILE }

for (const kind of ['plain', 'helper'] as const) {
  test(`jobs: a running build sees changes to its CPU count (${kind})`, async (context) => {
    await using builds = await Builds.open({ allowsSandbox: kind !== 'plain' })
    if (kind !== 'plain' && builds.sandbox.method !== kind) {
      context.skip(whyNot(builds))
      return
    }
    const { build, directory } = await builds.start(WATCH, { env, jobs: 8 })
    const sizes: number[] = []
    // Each line is one log record, so each growth of the log means that a new count was read.
    build.onLog((sizeBytes) => {
      if (sizeBytes === sizes.at(-1)) return
      sizes.push(sizeBytes)
      if (sizes.length === 1) build.setJobs(5)
      if (sizes.length === 2) build.setJobs(3)
    })
    const ran = await readRun(await build.outcome, directory)
    assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
    assert.equal(ran.stdout, '8\n5\n3\n')
  })
}

test('jobs: a build cannot change its own CPU count', async (context) => {
  await using builds = await Builds.open()
  if (builds.sandbox.method === 'none') {
    context.skip(whyNot(builds))
    return
  }
  const script = `(echo 99 > "$MESH_JOBS_FILE") 2>/dev/null && exit 1
rm -f "$MESH_JOBS_FILE" 2>/dev/null; cat "$MESH_JOBS_FILE"`
  assert.equal(await builds.output(script, { env, jobs: 4 }), '4\n')
})

test('jobs: the CPU count can be changed while the build is starting', async () => {
  await using builds = await Builds.open()
  const { build, directory } = await builds.start('cat "$MESH_JOBS_FILE"; sleep 0.1', {
    env,
    jobs: 8,
  })
  build.setJobs(2)
  const { stdout } = await readRun(await build.outcome, directory)
  // The build may read the file before or after the update.
  assert.match(stdout, /^[28]\n$/)
})

test("jobs: /build/control, which exposes a build's CPU count, is absent if the build was given no count", async () => {
  await using builds = await Builds.open()
  const { build } = await builds.start('[ ! -e /build/control ]')
  build.setJobs(7)
  assert.deepEqual((await build.outcome).end, { kind: 'exited', code: 0 })
})
