/** Writing the outputs of `mesh run` into a directory that is a mount point. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { temporaryDirectory } from '../../store/support.ts'

const MODULES = new URL('../../../src/', import.meta.url).href
/** Has an output `out/a/b` and an output `out/c`. */
const PROGRAM = `
const [{ downloadRunOutputs }, { encodeTree }, { sha256 }, { systemRandom }, fs] = await Promise.all(
  ['cli/run/run-outputs.ts', 'wire/core/tree.ts', 'wire/core/digest.ts', 'base/random.ts']
    .map((path) => import(${JSON.stringify(MODULES)} + path))
    .concat(import('node:fs')))
const blobs = new Map()
const put = (bytes, kind) => {
  const digest = sha256(bytes)
  blobs.set(digest, bytes)
  return { kind, digest, size: bytes.length, ...(kind === 'file' ? { executable: false } : {}) }
}
const file = put(Buffer.from('made'), 'file')
const dir = (entries) => put(encodeTree(Object.entries(entries).map(([name, entry]) => ({ name, entry }))), 'dir')
const read = async function* ({ digest }) { yield blobs.get(digest) }
await downloadRunOutputs({ read, random: systemRandom(), say: console.log }, { made: dir({ out: dir({ a: dir({ b: file }), c: file }) }) }, { cwd: '.', outputs: ['out'] })
console.log(fs.readdirSync('.').join(), fs.readdirSync('out').join(), fs.readFileSync('out/a/b', 'utf8'))
`

test('run-outputs: outputs are written into a mount point without leaving temporary files', (t) => {
  using place = temporaryDirectory()
  mkdirSync(join(place.path, 'out'))
  const inMount = (...command: string[]) =>
    spawnSync(
      'unshare',
      [
        '--map-root-user',
        '--mount',
        'sh',
        '-c',
        'mount -t tmpfs none out && exec "$@"',
        'sh',
      ].concat(command),
      { cwd: place.path, encoding: 'utf8' },
    )
  if (inMount('true').status !== 0) return t.skip('this machine lets the test mount nothing')
  const ended = inMount(process.execPath, '--input-type=module', '-e', PROGRAM)
  assert.deepEqual([ended.stdout, ended.status], ['out a,c made\n', 0], ended.stderr)
})
