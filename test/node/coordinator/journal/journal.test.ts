/** A damaged journal reports its losses, continues with the readable records, and preserves the damaged files. */
import assert from 'node:assert/strict'
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { Level } from 'level'
import { openJournal } from '../../../../src/node/coordinator/journal/journal.ts'
import { CACHE_DB_OPTIONS, openLevel } from '../../../../src/store/open-level.ts'
import { encodeCbor } from '../../../../src/wire/codec/cbor.ts'
import type { JournalRecord } from '../../../../src/wire/work/journal-records.ts'
import { temporaryDirectory } from '../../../store/support.ts'

/** Helpers that create distinct, incompressible journal records. */
const idOf = (at: number): string => `r-${String(at).padStart(6, '0')}`
const fact = (at: number): JournalRecord => ({
  type: 'noticed',
  request: idOf(at),
  text: Array.from({ length: 40 }, (_, word) => Math.sin(at * 100 + word).toString(36)).join(' '),
})

interface Read {
  readonly requests: readonly string[]
  readonly problems: readonly string[]
}

async function read(directory: string, more: readonly JournalRecord[] = []): Promise<Read> {
  await using journal = await openJournal({ directory })
  const requests: string[] = []
  for await (const one of journal.replay()) if (one.type === 'noticed') requests.push(one.request)
  await journal.append(more)
  return { requests, problems: journal.problems() }
}

async function write(directory: string, count: number): Promise<void> {
  await using journal = await openJournal({ directory })
  for (let at = 0; at < count; at++) await journal.append([fact(at)])
}

/** The newest file with that ending. */
function fileOf(directory: string, ending: string): string {
  const names = readdirSync(directory).filter((name) => name.endsWith(ending))
  return join(directory, names.toSorted().at(-1) ?? '')
}
function change(path: string, edit: (bytes: Buffer) => Buffer | void): void {
  const bytes = readFileSync(path)
  writeFileSync(path, edit(bytes) ?? bytes)
}

const flip =
  (at: number) =>
  (bytes: Buffer): void =>
    void bytes.writeUInt8(bytes.readUInt8(at) ^ 1, at)

const DAMAGES: readonly [string, { readonly inTable?: boolean }, (directory: string) => void][] = [
  ['a flipped bit', {}, (at) => change(fileOf(at, '.log'), flip(40_000))],
  ['half the log', {}, (at) => change(fileOf(at, '.log'), (b) => b.subarray(0, b.length / 2))],
  ['an empty log', {}, (at) => writeFileSync(fileOf(at, '.log'), '')],
  ['no log', {}, (at) => rmSync(fileOf(at, '.log'))],
  ['the first block', {}, (at) => change(fileOf(at, '.log'), flip(100))],
  [
    'a broken table',
    { inTable: true },
    (at) => change(fileOf(at, '.ldb'), (b) => void b.fill(0, 30_000, 31_000)),
  ],
  [
    'a table that was cut off',
    { inTable: true },
    (at) => change(fileOf(at, '.ldb'), (b) => b.subarray(0, b.length / 2)),
  ],
]
const COUNT = 300

const copied = temporaryDirectory()
after(() => copied[Symbol.dispose]())
let writing: Promise<void> | undefined
/** Copies an intact journal of `COUNT` records, which is written only once. */
async function copyWhole(directory: string): Promise<void> {
  const whole = join(copied.path, 'journal')
  await (writing ??= write(whole, COUNT))
  cpSync(whole, directory, { recursive: true })
}

for (const [name, { inTable = false }, damage] of DAMAGES)
  test(`journal: ${name} is reported, and readable records are kept`, async () => {
    using place = temporaryDirectory()
    const directory = join(place.path, 'journal')
    await copyWhole(directory)
    if (inTable) await read(directory)
    assert.deepEqual((await read(directory)).problems, [])
    if (!inTable) {
      rmSync(directory, { recursive: true })
      await copyWhole(directory)
    }
    damage(directory)
    const { requests, problems } = await read(directory, [fact(1_000)])
    const lost = COUNT - requests.length
    assert(lost > 0)
    assert.equal(problems.length, 1)
    assert.match(problems[0] ?? '', new RegExp(`: ${lost} of ${COUNT} facts are lost`))
    const kept = join(`${directory}.damaged`, '1')
    assert(problems[0]?.includes(kept))
    assert(existsSync(join(kept, 'CURRENT')))

    const again = await read(directory)
    assert.deepEqual(again.requests, [...requests, idOf(1_000)])
    assert.deepEqual(again.problems, problems, 'it is told until somebody has looked')
    rmSync(kept, { recursive: true })
    assert.deepEqual((await read(directory)).problems, [])
  })

/** Writes a journal in the format of the first release, which has no `mark` file. */
async function writeReleased(directory: string, count: number): Promise<void> {
  await write(directory, count)
  rmSync(join(directory, 'mark'))
}

test("journal: a journal written by mesh's first release loads, even if a full disk left a record missing", async () => {
  using place = temporaryDirectory()
  const directory = join(place.path, 'journal')
  await writeReleased(directory, 20)
  {
    const db = await openLevel({ directory, ...CACHE_DB_OPTIONS })
    await db.del(Buffer.from('67000000010000000000000005', 'hex'))
    await db.close()
  }
  for (const count of [19, 20, 20]) {
    const { requests, problems } = await read(directory, count === 19 ? [fact(99)] : [])
    assert.deepEqual([requests.length, problems], [count, []])
  }
  assert(!existsSync(`${directory}.damaged`))
  assert(!existsSync(`${directory}.opening`))
})

test('journal: corruption that LevelDB detects in a journal of the first release is reported', async () => {
  using place = temporaryDirectory()
  const directory = join(place.path, 'journal')
  await copyWhole(directory)
  rmSync(join(directory, 'mark'))
  change(fileOf(directory, '.log'), flip(40_000))
  const { requests, problems } = await read(directory)
  assert.match(problems.join(), new RegExp(`${COUNT - requests.length} of ${COUNT} facts are lost`))
})

/** Overwrites a record directly in the database. */
async function replace(directory: string, at: number, value: unknown): Promise<void> {
  const db = await openLevel({ directory, ...CACHE_DB_OPTIONS })
  const key = Buffer.alloc(13, 'g')
  key.writeUInt32BE(1, 1)
  key.writeBigUInt64BE(BigInt(at), 5)
  await db.put(key, encodeCbor(value))
  await db.close()
}

test('journal: an altered record is reported, whether or not it still decodes', async () => {
  for (const [value, told] of [
    [fact(77), /some of its 20 facts may be lost or altered/],
    [{ type: 'noticed' }, /1 of 20 facts are lost/],
  ] as const) {
    using place = temporaryDirectory()
    const directory = join(place.path, 'journal')
    await write(directory, 20)
    await replace(directory, 5, value)
    assert.match((await read(directory)).problems.join(), told)
  }
})

test('journal: a record from a newer version stops the node and is not deleted', async () => {
  using place = temporaryDirectory()
  const directory = join(place.path, 'journal')
  await writeReleased(directory, 20)
  await replace(directory, 21, { type: 'from-the-future', x: 1 })
  for (let start = 0; start < 2; start++)
    await assert.rejects(read(directory), { code: 'MESH0106', message: /"from-the-future"/ })
})

test('journal: compaction syncs each batch before it deletes the old records', async (context) => {
  using place = temporaryDirectory()
  await using journal = await openJournal({ directory: join(place.path, 'journal') })
  const facts = Array.from({ length: 2_500 }, (_, at) => fact(at))
  await journal.append(facts)
  const steps: string[] = []
  const watch = (name: 'batch' | 'put' | 'clear', textOf: (args: unknown[]) => string): void => {
    const original: unknown = Reflect.get(Level.prototype, name)
    assert(typeof original === 'function')
    context.mock.method(Level.prototype, name, function (this: unknown, ...args: unknown[]) {
      const options = args.at(-1)
      const isSynced = typeof options === 'object' && options !== null && 'sync' in options
      steps.push(`${textOf(args)}${isSynced ? ', synced' : ''}`)
      return Reflect.apply(original, this, args)
    })
  }
  watch('batch', ([puts]) => `${Array.isArray(puts) ? puts.length : 0} facts`)
  watch('put', () => 'generation')
  watch('clear', () => 'old ones go')
  await journal.compact(() => true)
  assert.deepEqual(steps, [
    '1000 facts, synced',
    '1000 facts, synced',
    '500 facts, synced',
    'generation, synced',
    'old ones go',
  ])
})

test('journal: records appended during a compaction are kept in order', async () => {
  using place = temporaryDirectory()
  const directory = join(place.path, 'journal')
  {
    await using journal = await openJournal({ directory })
    await journal.append(Array.from({ length: 3_000 }, (_, at) => fact(at)))
    const isFirst = ({ request }: { request: string }): boolean => request < idOf(10)
    const compacted = journal.compact(
      (one) => one.type === 'noticed' && isFirst(one),
      [fact(9_999)],
    )
    for (let at = 3_000; at < 6_000; at += 100)
      await journal.append(Array.from({ length: 100 }, (_, more) => fact(at + more)))
    await compacted
    await journal.append([fact(6_000)])
    assert.equal(journal.length, 10 + 1 + 3_000 + 1)
  }
  const numbers = [
    ...Array.from({ length: 10 }, (_, at) => at),
    9_999,
    ...Array.from({ length: 3_001 }, (_, at) => 3_000 + at),
  ]
  assert.deepEqual(await read(directory), { requests: numbers.map(idOf), problems: [] })
})

test('journal: closing during a compaction loses no records', async () => {
  using place = temporaryDirectory()
  const directory = join(place.path, 'journal')
  const numbers = Array.from({ length: 5_000 }, (_, at) => at)
  let compacted: Promise<void>
  {
    await using journal = await openJournal({ directory })
    await journal.append(numbers.map(fact))
    compacted = journal.compact(() => true)
    compacted.catch(() => undefined)
    await journal.append([fact(5_000)])
  }
  await assert.rejects(compacted, /the journal is closed/)
  assert.deepEqual(await read(directory), {
    requests: [...numbers, 5_000].map(idOf),
    problems: [],
  })
})

test('journal: a compaction that fails at its last step loses no later records', async (context) => {
  using place = temporaryDirectory()
  const directory = join(place.path, 'journal')
  {
    await using journal = await openJournal({ directory })
    await journal.append([fact(0), fact(1)])
    const original: unknown = Reflect.get(Level.prototype, 'put')
    assert(typeof original === 'function')
    // The write of the next generation's name succeeds, but reports an error.
    const put = context.mock.method(
      Level.prototype,
      'put',
      async function (this: unknown, ...args: unknown[]) {
        await Reflect.apply(original, this, args)
        throw new Error('the disk was gone for a moment')
      },
    )
    await assert.rejects(
      journal.compact(() => true),
      /gone for a moment/,
    )
    put.mock.restore()
    await journal.append([fact(2)])
  }
  assert.deepEqual(await read(directory), { requests: [0, 1, 2].map(idOf), problems: [] })
})
