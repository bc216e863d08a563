/** Retention of attempt records by age and size, and across restarts. */
import assert from 'node:assert/strict'
import { appendFile, mkdir, mkdtemp, readFile, rm, symlink } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test as nodeTest, type TestContext } from 'node:test'
import { pino } from 'pino'
import {
  AttemptRecords,
  type AttemptRecord,
  type RecordRetainers,
  type AttemptRecordsOptions,
} from '../../../src/worker/attempt/attempt-records.ts'
import { LogArchiver } from '../../../src/worker/attempt/log-archiver.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { sha256, type Digest } from '../../../src/wire/core/digest.ts'
import { ManualClock } from '../../node/manual-clock.ts'

const DAY_MS = 24 * 3600 * 1000

/** Records the blobs that the store is asked to retain. */
class Held implements RecordRetainers {
  readonly digests = new Set<Digest>()
  change(_holder: string, { add, remove }: Parameters<RecordRetainers['change']>[1]): boolean {
    for (const { digest } of add) this.digests.add(digest)
    for (const digest of remove) assert(this.digests.delete(digest), 'it was not held')
    return true
  }
}

let directory: string
let clock: ManualClock
let held: Held
let warnings: number

/** Gives each test its own directory. File-level hooks would apply to all files that run in the process. */
function test(name: string, body: (context: TestContext) => Promise<void>): void {
  void nodeTest(name, async (context) => {
    directory = await mkdtemp(join(tmpdir(), 'mesh-records-'))
    clock = new ManualClock()
    held = new Held()
    warnings = 0
    try {
      await body(context)
    } finally {
      await rm(directory, { recursive: true })
    }
  })
}

function open(options: Partial<AttemptRecordsOptions> = {}): Promise<AttemptRecords> {
  return AttemptRecords.open(
    { clock, log: { warn: () => (warnings += 1) }, retainers: held },
    {
      path: join(directory, 'attempts.ndjson'),
      keepMs: 14 * DAY_MS,
      keepBytes: 1_000_000,
      ...options,
    },
  )
}

function recordOf(
  n: number,
  {
    sizeBytes = 100,
    content = `${n}`,
    kept = null,
  }: {
    readonly sizeBytes?: number
    readonly content?: string
    readonly kept?: AttemptRecord['kept']
  } = {},
): AttemptRecord {
  return {
    v: 1,
    attempt: `a-${String(n).padStart(8, '0')}`,
    job: 'j-abcdefgh',
    name: 'hello',
    system: 'x86_64-linux',
    isolation: 'host',
    endedAtWall: clock.wallMs(),
    end: 'failed',
    lastLine: 'failed: exit 1 (MESH0401)',
    log: { digest: sha256(Buffer.from(content)), size: sizeBytes },
    kept,
  }
}

test('attempt-records: a log expires after the retention time, and the reason is reported', async () => {
  const records = await open()
  const record = recordOf(1)
  records.add(record)
  clock.step(14 * DAY_MS - 1)
  assert.deepEqual(records.find(record.attempt), record)
  assert.deepEqual([...held.digests], [record.log.digest])
  clock.step(1)
  assert.equal(records.find(record.attempt), undefined)
  assert.deepEqual([...held.digests], [])
  assert.match(records.whyGone(record.attempt) ?? '', /kept for .*\(store\.keep-logs\)/)
  assert.equal(records.whyGone('a-unknown1'), undefined)
  await records.flush()
})

test('attempt-records: the oldest logs are evicted above the size limit', async () => {
  const records = await open({ keepBytes: 1_000 })
  const all = [1, 2, 3, 4].map((n) => recordOf(n, { sizeBytes: 300 }))
  for (const record of all) records.add(record)
  assert.deepEqual(
    all.map(({ attempt }) => records.find(attempt) !== undefined),
    [false, true, true, true],
  )
  assert.match(records.whyGone(all[0]?.attempt ?? '') ?? '', /store\.keep-logs-size/)
  assert.deepEqual(records.stats(), { count: 3, bytes: 900 })
  records.giveWay()
  assert.equal(records.stats().bytes, 300)
  await records.flush()
})

test('attempt-records: a log blob shared by two attempts is retained until both expire', async () => {
  const records = await open()
  records.add(recordOf(1, { content: 'same' }))
  clock.step(DAY_MS)
  const second = recordOf(2, { content: 'same' })
  records.add(second)
  clock.step(13 * DAY_MS)
  records.sweep()
  assert.deepEqual([...held.digests], [second.log.digest])
  clock.step(DAY_MS)
  records.sweep()
  assert.deepEqual([...held.digests], [])
  await records.flush()
})

test('attempt-records: records survive a restart, except for a truncated line', async () => {
  const before = await open()
  const kept = { digest: sha256(Buffer.from('tree')), size: 10, treeBytes: 5_000 }
  const first = recordOf(1, { kept })
  const second = recordOf(2)
  before.add(first)
  before.add(second)
  await before.flush()
  const path = join(directory, 'attempts.ndjson')
  await appendFile(path, JSON.stringify(recordOf(3)).slice(0, 40))
  held = new Held()
  const after = await open()
  assert.deepEqual(after.find(first.attempt), first)
  assert.deepEqual(after.find(second.attempt), second)
  assert.deepEqual([...after.kept()], [kept])
  assert.equal(held.digests.size, 3)
  assert.equal(warnings, 1)
  after.add(recordOf(4))
  await after.flush()
  const third = await open()
  assert.equal(third.stats().count, 3)
  assert.equal(warnings, 1, 'what was torn was mended')
})

test('attempt-records: the file does not grow for ever', async () => {
  const records = await open({ keepBytes: 1_000 })
  for (let n = 1; n <= 5_000; n++) records.add(recordOf(n, { sizeBytes: 100 }))
  await records.flush()
  const lines = (await readFile(join(directory, 'attempts.ndjson'), 'utf8')).split('\n').length
  assert(lines < 1_200, `${lines} lines for ${records.stats().count} records`)
  assert.deepEqual((await open({ keepBytes: 1_000 })).stats(), records.stats())
})

test('attempt-records: a restart records each interrupted build as lost, even a build without output', async () => {
  const records = await open()
  const store = openMemoryBlobStore()
  const keptLogs = new LogArchiver({ clock, log: pino({ level: 'silent' }), store, records })
  const [silent, fetching, ended] = ['a-silent', 'a-fetching', recordOf(1).attempt]
  records.add(recordOf(1))
  for (const path of [`${silent}/out`, fetching, `${ended}/out`])
    await mkdir(join(directory, path), { recursive: true })
  // A plain build may leave anything in its directory.
  await symlink('out', join(directory, fetching, 'out'))
  await keptLogs.salvage(directory, fetching)
  await rm(join(directory, fetching, 'out'))
  for (const attempt of [silent, fetching, ended]) await keptLogs.salvage(directory, attempt)
  assert.match(records.find(silent)?.lastLine ?? '', /^lost: /)
  assert.equal(records.find(fetching), undefined)
  assert.deepEqual(records.find(ended), recordOf(1))
  await records.flush()
})
