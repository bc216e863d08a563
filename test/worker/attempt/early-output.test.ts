/** The worker's watch for the early output of a build. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdtempDisposableSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { pino } from 'pino'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { Attempt } from '../../../src/worker/attempt/attempt.ts'
import { watchEarlyOutput } from '../../../src/worker/attempt/early-output.ts'
import { EARLY_OUTPUT_BYTES_MAX } from '../../../src/wire/jobs/compile-action.ts'
import { job, slotLease } from '../../node/direct/samples.ts'
import { openScene } from '../../node/direct/scene.ts'

test('a sandboxed job sends its early output', async () => {
  await using scene = await openScene()
  scene.grant()
  const stop = new AbortController()
  const sent = job(
    'early',
    'cd ${out%/*}; printf metadata >draft; mv draft .early; exec sleep 1000',
  )
  const running = scene
    .connect()
    .run(
      { ...sent, onEarly: ({ bytes }) => stop.abort(new Error(Buffer.from(bytes).toString())) },
      stop.signal,
    )
  await assert.rejects(running, { message: 'metadata' })
})

for (const [kind, script, reason] of [
  ['a symlink', 'echo private >../file; ln -s ../file draft', /ELOOP/],
  ['a FIFO', 'mkfifo draft', /not a regular file/],
  ['a directory', 'mkdir draft', /not a regular file/],
  ['too large', `truncate -s ${EARLY_OUTPUT_BYTES_MAX + 1} draft`, /of at most/],
] as const)
  test(`an early output that is ${kind} is not sent`, async () => {
    using scratch = mkdtempDisposableSync(join(tmpdir(), 'mesh-early-'))
    const attempt = new Attempt(
      { clock: systemClock(), onPhase() {} },
      { lease: slotLease('a-slot001', 'host'), directory: scratch.path },
    )
    const seen: string[] = []
    attempt.onEarly = () => void seen.push('a piece')
    using _ = watchEarlyOutput(
      attempt,
      pino({ level: 'debug' }, { write: (line) => void seen.push(line) }),
    )
    execFileSync('sh', ['-c', `${script}; mv draft .early`], { cwd: join(scratch.path, 'out') })
    await until('the worker has looked at the file', () => seen.length > 0)
    assert.match(seen.join(), reason)
  })
