/** The directory of outputs: what may be replaced, also after a submit that was killed half-way. @mesh */
import assert from 'node:assert/strict'
import {
  chmodSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import {
  checkOutputDirectory,
  checkWritable,
  OUTPUT_MANIFEST_FILE,
  namedOutputsOf,
  writeOutputDirectory,
} from '../../../src/client/outputs/output-directory.ts'
import { sha256, type Digest } from '../../../src/wire/core/digest.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'

const random = systemRandom()
const blobs = new Map<Digest, string>()
async function* read({ digest }: { readonly digest: Digest }): AsyncIterable<Uint8Array> {
  yield Buffer.from(blobs.get(digest) ?? '')
}
function file(text: string): Entry {
  blobs.set(sha256(text), text)
  return { kind: 'file', digest: sha256(text), size: text.length, executable: false }
}
const write = (directory: string, texts: Readonly<Record<string, string>>): Promise<string[]> =>
  writeOutputDirectory(
    { clock: systemClock(), read, random },
    directory,
    Object.entries(texts).map(([name, text]) => ({ name, entry: file(text) })),
  )

class Directory implements Disposable {
  readonly path: string
  constructor() {
    this.path = mkdtempSync(join(tmpdir(), 'mesh-out-'))
  }
  [Symbol.dispose](): void {
    rmSync(this.path, { recursive: true })
  }
}

test('output directory: outputs are added and replaced without leaving temporary files', async () => {
  using directory = new Directory()
  const out = join(directory.path, 'a/result')
  await write(out, { x: '1', y: '2' })
  await write(out, { y: '3' })
  assert.deepEqual(readdirSync(out).toSorted(), [OUTPUT_MANIFEST_FILE, 'x', 'y'])
  assert.equal(readFileSync(join(out, 'y'), 'utf8'), '3')
  await checkOutputDirectory(out, ['x', 'y', 'z'])
})

test("output directory: concurrent submits keep each other's outputs", async () => {
  using directory = new Directory()
  const names = ['a', 'b', 'c', 'd']
  await Promise.all(names.map((name) => write(directory.path, { [name]: name, all: name })))
  await checkOutputDirectory(directory.path, names)
  await write(directory.path, { all: 'next' })
  assert.deepEqual(
    readdirSync(directory.path).toSorted(),
    [OUTPUT_MANIFEST_FILE, ...names, 'all'].toSorted(),
  )
})

test('output directory: after a crash midway through replacing an output, the next submit can still replace it', async () => {
  using directory = new Directory()
  const out = directory.path
  await write(out, { x: 'old' })
  writeFileSync(
    join(out, OUTPUT_MANIFEST_FILE),
    JSON.stringify({ v: 1, outputs: { x: [file('old'), file('new')] } }),
  )
  await write(out, { x: 'third' })
  assert.equal(readFileSync(join(out, 'x'), 'utf8'), 'third')
  writeFileSync(
    join(out, OUTPUT_MANIFEST_FILE),
    JSON.stringify({ v: 1, outputs: { x: [file('third'), file('new')] } }),
  )
  writeFileSync(join(out, 'x'), 'new')
  await write(out, { x: 'fourth' })
  assert.equal(readFileSync(join(out, 'x'), 'utf8'), 'fourth')
})

test('output directory: files that the user changed or created are not overwritten', async () => {
  using directory = new Directory()
  const out = directory.path
  await write(out, { x: '1' })
  rmSync(join(out, 'x'))
  mkdirSync(join(out, 'x'))
  await assert.rejects(write(out, { x: '2' }), { code: 'MESH0209' })
  writeFileSync(join(out, 'mine'), '')
  await assert.rejects(checkOutputDirectory(out, ['mine']), { code: 'MESH0209' })
  writeFileSync(join(out, OUTPUT_MANIFEST_FILE), 'not json')
  await assert.rejects(checkOutputDirectory(out, ['new']), { code: 'MESH0209' })
  renameSync(join(out, OUTPUT_MANIFEST_FILE), join(out, 'plain'))
  await assert.rejects(checkOutputDirectory(join(out, 'plain'), ['new']), { code: 'MESH0209' })
})

test('output directory: an unwritable path is rejected, and a creatable one accepted', async () => {
  using directory = new Directory()
  const place = (name: string): string => join(directory.path, name)
  writeFileSync(place('file'), '')
  symlinkSync('nowhere', place('link'))
  mkdirSync(place('closed'))
  chmodSync(place('closed'), 0o555)
  const reasons = { file: 'is not a directory', link: 'is not a directory' }
  // Root may write everywhere.
  const ofUser = process.getuid?.() === 0 ? {} : { closed: 'may not be written by this user' }
  for (const [name, reason] of Object.entries({ ...reasons, ...ofUser }))
    for (const path of [place(name), join(place(name), 'a/b')])
      await assert.rejects(checkOutputDirectory(path, ['app']), {
        code: 'MESH0209',
        message: `${path}: no output can be written there: ${place(name)} ${reason}`,
      })
  await assert.rejects(checkWritable('/proc/new'), { code: 'MESH0209' })
  await checkWritable(place('new/a/b'))
  await checkWritable(directory.path)
})

test('output directory: a failed write keeps the previous outputs', async () => {
  using directory = new Directory()
  const out = directory.path
  await write(out, { x: '1' })
  const absent: Entry = { kind: 'file', digest: sha256('absent'), size: 6, executable: false }
  await assert.rejects(
    writeOutputDirectory({ clock: systemClock(), read, random }, out, [
      { name: 'x', entry: file('2') },
      { name: 'y', entry: absent },
    ]),
  )
  assert.deepEqual(readdirSync(out).toSorted(), [OUTPUT_MANIFEST_FILE, 'x'])
  assert.equal(readFileSync(join(out, 'x'), 'utf8'), '1')
})

test('output directory: output names from the daemon cannot escape the directory', () => {
  assert.throws(() => namedOutputsOf({ a: { '../b': file('') } }), { code: 'MESH0210' })
  assert.deepEqual(
    namedOutputsOf({ a: { out: file(''), doc: file('') } }).map(({ name }) => name),
    ['a', 'a.doc'],
  )
})
