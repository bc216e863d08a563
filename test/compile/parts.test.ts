/** The parts of `mesh cc` that need no mesh: dependency files, the local cache, the local CPUs and the job count. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import {
  globSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { systemClock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { LocalCompileLimiter } from '../../src/compile/build/local-compile-limiter.ts'
import { jobCountFor, withJobCount } from '../../src/compile/build/job-count.ts'
import { rewriteDepfilePaths } from '../../src/compile/cc/job/dependency-file.ts'
import { treeOfLayer, type LayerEntry } from '../../src/compile/job/layer-tree.ts'
import { encodeFolder, type Folder } from '../../src/files/folder.ts'
import { LocalCache } from '../../src/compile/job/local-cache.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { directoryWith } from '../support/directory-with.ts'
import { lacks } from '../support/needs.ts'

for (const compiler of ['gcc', 'clang'] as const)
  test(
    `cc: a relocated dependency file equals the one that ${compiler} would write${compiler === 'gcc' ? '' : ' @tools'}`,
    { skip: lacks(compiler) },
    () => {
      const top = realpathSync(directoryWith({}))
      const listIn = (length: number) => {
        const base = join(top, 'd'.repeat(length))
        mkdirSync(base)
        writeFileSync(
          join(base, 'a.c'),
          '#include "b.h"\n#include <stdint.h>\n#include "longer.h"\n',
        )
        for (const name of ['b.h', 'longer.h']) writeFileSync(join(base, name), `int ${name[0]};`)
        const words = ['-M', '-MP', '-MT', `${base}/a.o`, '-MT', `${base}/a.d`, `${base}/a.c`]
        return { base, text: execFileSync(compiler, words, { encoding: 'latin1' }) }
      }
      const first = listIn(60)
      for (let length = 1; length < 24; length += 1) {
        const { base, text } = listIn(length)
        const how = { from: first.base, to: base, isClang: compiler === 'clang' }
        assert.equal(rewriteDepfilePaths(first.text, how), text)
      }
      assert.equal(
        rewriteDepfilePaths('a.o: \\\n b.c\n', { from: 'b', to: 'c', isClang: false }),
        undefined,
      )
    },
  )

test('cc: the local cache drops corrupt entries and keeps recently used ones', async () => {
  const directory = directoryWith({})
  const clock = systemClock()
  const deps = {
    clock: { ...clock, wallMs: () => clock.wallMs() + 60_000 },
    random: systemRandom(),
  }
  const large = new LocalCache(deps, { directory, bytesMax: 2 ** 50 })
  const keys = Array.from({ length: 50 }, (_, at) => sha256(String(at)))
  for (const key of keys) large.set('result', key, Buffer.from(key))
  const used = sha256('0')
  assert.equal(large.get('result', used)?.toString(), used)
  const small = new LocalCache(deps, { directory, bytesMax: 10 * 4096 })
  await small.sweep()
  assert.equal((await small.usage()).bytes, 8 * 4096)
  assert.equal(small.get('result', used)?.toString(), used)
  for (const path of globSync(`${directory}/**/*.result`)) truncateSync(path, 20)
  assert.equal(small.get('result', used), undefined)
})

test('cc: an entry that a crash left partial is a miss, and the next result replaces it', () => {
  const directory = directoryWith({})
  const deps = { clock: systemClock(), random: systemRandom() }
  const cache = new LocalCache(deps, { directory, bytesMax: 2 ** 50 })
  const key = sha256('key')
  const body = Buffer.from('an object')
  cache.set('result', key, body)
  const [path = ''] = globSync(`${directory}/**/*.result`)
  const whole = readFileSync(path)
  const cut = Array.from(whole, (_, length) => whole.subarray(0, length))
  for (const left of [...cut, Buffer.alloc(whole.byteLength)]) {
    writeFileSync(path, left)
    assert.equal(cache.get('result', key), undefined)
    cache.set('result', key, body)
    assert.deepEqual(cache.get('result', key), body)
  }
})

test('cc: the tree of a layer with reused entries equals a freshly encoded one', () => {
  const file = { kind: 'file', digest: sha256('a'), size: 1, executable: false } as const
  // CBOR has longer heads for lists of 24 and of 256 items, and UTF-16 sorts the first two names differently.
  const names = ['\u{1F600}', '\uFF21', ...Array.from({ length: 300 }, (_, at) => `${at}.h`)]
  const shared = names.map((name): LayerEntry => ({ ...file, path: `/same/${name}`, from: '' }))
  for (const count of [0, 1, 23, 24, 255, 256, 302])
    for (const entry of [file, { ...file, executable: true }, { ...file, digest: sha256('b') }]) {
      const folder: Folder = new Map()
      folder.set('same', new Map(names.slice(0, count).map((name) => [name, file])))
      folder.set('.mesh-tmp', new Map([['a.h', entry]]))
      folder.set('link', { kind: 'symlink', target: 'a' })
      const listings: string[] = []
      const tree = treeOfLayer([
        { kind: 'dir', path: '/same' },
        ...shared.slice(0, count),
        { ...entry, path: '/tmp/a.h', from: '' },
        { kind: 'link', path: '/link', target: 'a' },
      ])
      assert.deepEqual(
        tree.entry,
        encodeFolder({ addBytes: (digest) => void listings.push(digest) }, folder),
      )
      assert.deepEqual(
        tree.blobs.slice(count + 1).map(({ ref }) => ref.digest),
        listings,
      )
    }
})

test('cc: local compiles queue for a CPU, and an aborted one leaves the queue', async () => {
  const localLimiter = new LocalCompileLimiter({ total: 1 })
  const first = await localLimiter.acquire()
  const caller = new AbortController()
  const second = localLimiter.acquire(caller.signal)
  let isThirdRunning = false
  void localLimiter.acquire().then(() => (isThirdRunning = true))
  caller.abort(new Error('gone'))
  await assert.rejects(second, /gone/)
  assert.equal(isThirdRunning, false)
  first[Symbol.dispose]()
  await nextTurn()
  assert.equal(isThirdRunning, true)
})

test("mesh with: the user's -j takes precedence", () => {
  assert.deepEqual([jobCountFor(0, 4), jobCountFor(20, 4), jobCountFor(5_000, 4)], [4, 84, 128])
  const countOf = (line: string, MAKEFLAGS = '', option?: string) => {
    const jobserver = option === undefined ? undefined : { option, jobs: 2 }
    const { words, env } = withJobCount({ words: line.split(' '), env: { MAKEFLAGS } }, 9, {
      cwd: '/',
      jobserver,
    })
    return [words.join(' '), env['MAKEFLAGS']]
  }
  assert.deepEqual(countOf('make', '-k'), ['make', '-k'])
  assert.deepEqual(countOf('make', '-kj3'), ['make', '-kj3'])
  assert.deepEqual(countOf('make', '-j --jobserver-auth=3,4'), ['make', '-j --jobserver-auth=3,4'])
  assert.deepEqual(countOf('make -sj all --jobs', 'k', '--jobserver-auth=3,4'), [
    'make -s all',
    'k -j2 --jobserver-auth=3,4',
  ])
  assert.deepEqual(countOf('ninja -j3'), ['ninja -j9 -j3', ''])
})
