/** Tests of the audit log: durability across restarts and crashes, and queries. */
import assert from 'node:assert/strict'
import { appendFile, readdir, readFile, stat, truncate, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { AuditLog } from '../../../src/node/trust/audit-log.ts'
import type { Principal } from '../../../src/node/trust/caller-authenticator.ts'
import { AuditEntry, AuditQuery } from '../../../src/wire/trust/audit-entries.ts'
import { log, StepClock, temporaryDirectory } from '../../store/support.ts'
import { Bench } from '../owner-bench.ts'

const MIB = 1024 * 1024

/** A directory whose audit log is reopened for each operation. */
class Place implements Disposable {
  readonly clock = new StepClock()
  readonly #temporary = temporaryDirectory()
  readonly directory = join(this.#temporary.path, 'audit')

  /** Opens the log, adds one entry per name, and closes the log. */
  async run(...names: readonly string[]): Promise<void> {
    await using audit = new AuditLog({ clock: this.clock, log }, this)
    await Promise.all(names.map((by) => audit.add({ by, did: 'drain', to: 'ci-1', note: 'disk' })))
  }
  async read(query: Partial<AuditQuery> = {}): Promise<string[]> {
    await using audit = new AuditLog({ clock: this.clock, log }, this)
    return (await audit.read(AuditQuery.parse(query))).map(({ by }) => by)
  }
  get files(): Promise<string[]> {
    return readdir(this.directory).then((names) => names.toSorted())
  }
  [Symbol.dispose](): void {
    this.#temporary[Symbol.dispose]()
  }
}

test('audit-log: writes one JSON line per entry to a private file', async () => {
  using place = new Place()
  await place.run('ann')
  const path = join(place.directory, '00000001.ndjson')
  assert.deepEqual(JSON.parse(await readFile(path, 'utf8')), {
    at: '2023-11-14T22:13:20.000Z',
    by: 'ann',
    did: 'drain',
    to: 'ci-1',
    note: 'disk',
  })
  const modes = await Promise.all([path, place.directory].map((each) => stat(each)))
  assert.deepEqual(
    modes.map(({ mode }) => mode & 0o777),
    [0o600, 0o700],
  )
})

test('audit-log: concurrent entries are all stored in order', async () => {
  using place = new Place()
  const names = Array.from({ length: 100 }, (_, n) => `u${n}`)
  await place.run(...names)
  assert.deepEqual(await place.read(), names.toReversed())
})

test('audit-log: an entry is in the file once add resolves', async () => {
  using place = new Place()
  await using audit = new AuditLog({ clock: place.clock, log }, place)
  const path = join(place.directory, '00000001.ndjson')
  const add = async (by: string): Promise<void> => {
    await audit.add({ by, did: 'drain', to: 'x'.repeat(10_000) })
    const lines = (await readFile(path, 'utf8')).split('\n')
    const line = lines.find((each) => each.includes(`"${by}"`))
    assert(line !== undefined && line.length < 300)
  }
  await Promise.all(Array.from({ length: 20 }, (_, n) => add(`u${n}`)))
})

test('audit-log: restarts never remove entries', async () => {
  using place = new Place()
  const names = Array.from({ length: 100 }, (_, n) => `u${n}`)
  for (const name of names) await place.run(name)
  assert.deepEqual(await place.read(), names.toReversed())
  assert.deepEqual(await place.files, ['00000001.ndjson'])
})

test('audit-log: a line truncated by a crash does not affect other entries', async () => {
  using place = new Place()
  await place.run('ann')
  await appendFile(join(place.directory, '00000001.ndjson'), '{"at":"2023-11-14T22:13')
  await place.run('ben')
  assert.deepEqual(await place.read(), ['ben', 'ann'])
})

test('audit-log: a full file is rotated, and the 65th file evicts the first', async () => {
  using place = new Place()
  await place.run('ann')
  const nameOf = (n: number): string =>
    join(place.directory, `${String(n).padStart(8, '0')}.ndjson`)
  for (let n = 2; n <= 64; n++) await writeFile(nameOf(n), await readFile(nameOf(1)))
  await truncate(nameOf(64), 8 * MIB)
  await place.run('ben')
  const files = await place.files
  assert.deepEqual([files.length, files[0], files[63]], [64, '00000002.ndjson', '00000065.ndjson'])
  assert.deepEqual((await place.read()).slice(0, 2), ['ben', 'ann'])
})

test('audit-log: queries filter by user, start time and limit', async () => {
  using place = new Place()
  await place.run('ann')
  place.clock.step(3600_000)
  const sinceWallMs = place.clock.wallMs()
  await place.run('ben', 'ann/local', 'anna')
  assert.deepEqual(await place.read({ user: 'ann' }), ['ann/local', 'ann'])
  assert.deepEqual(await place.read({ sinceWallMs }), ['anna', 'ann/local', 'ben'])
  assert.deepEqual(await place.read({ limit: 1 }), ['anna'])
  assert.deepEqual(await place.read({ user: 'ann', sinceWallMs, limit: 1 }), ['ann/local'])
})

test('audit-log: a new log is empty', async () => {
  using place = new Place()
  assert.deepEqual(await place.read(), [])
})

test('audit-log: records commands with their user, and omits the values of secrets', async () => {
  await using bench = await Bench.open()
  const ann: Principal = { user: 'ann', roles: ['operator'], tags: [] }
  const bob: Principal = { user: 'bob/local', roles: ['client'], tags: [] }
  const value = Buffer.from('hunter2').toString('base64')
  const order = { selector: 'ci-1', reason: 'disk' }
  for (const who of [ann, bob]) {
    await bench.answer('POST', '/api/nodes/drain', order, who)
    await bench.answer('POST', '/api/secrets/npm', { tag: 'release', value }, who)
  }
  await bench.answer('GET', '/api/nodes', '', ann)
  await bench.answer('POST', '/api/nodes/drain', 'no order', ann)
  const deeds = await bench.call(z.array(AuditEntry), 'GET', '/api/deeds')
  const why = (what: string) =>
    `bob/local may not ${what}: that requires the role operator, and bob/local has client`
  assert.deepEqual(
    deeds.map(({ by, did, to, note, denied }) => [by, did, to, note, denied]),
    [
      ['bob/local', 'secret set', 'npm', '', why('keep credentials for builds')],
      ['bob/local', 'drain', '', JSON.stringify(order), why('drain nodes')],
      ['ann', 'secret set', 'npm', '', undefined],
      ['ann', 'drain', '', JSON.stringify(order), undefined],
    ],
  )
})

test("audit-log: a user who floods the log is rate-limited before other users' entries are evicted", async () => {
  await using bench = await Bench.open()
  const bob: Principal = { user: 'bob/local', roles: ['client'], tags: [] }
  const drain = async (who: Principal) =>
    (await bench.answer('POST', '/api/nodes/drain', '{}', who)).status
  for (let n = 0; n < 10_000; n++) await drain(bob)
  assert.equal(await drain(bob), 429)
  assert.equal(await drain({ ...bob, user: 'ben' }), 403)
})
