/** `mesh cc` falls back to the local compiler when the daemon, or a result from it, is unusable. */
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { chmodSync, existsSync, globSync, readFileSync, rmSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../scripts/cluster.ts'
import { encodeResult } from '../../src/compile/job/result.ts'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import { lacks } from '../support/needs.ts'
import { MESH } from '../support/programs.ts'
import { FakeDaemon } from '../cli/fake-daemon.ts'
import { Workplace } from '../cli/mesh-process.ts'

/** Padding, since very short sources are treated as configure probes. */
const LONG = `/* ${'a'.repeat(1024)} */\n`

/** Returns the result of the job that checks the compiler, from a worker that is like this machine. */
function passedCheck({ args, env }: Derivation): Buffer {
  const [program = '', ...words] = args.slice(3)
  const { stdout, stderr } = spawnSync(program, words, { env, cwd: '/' })
  return encodeResult({ stdout, stderr, trace: Buffer.alloc(0), files: new Map() })
}

test(
  'cc: after losing the daemon, it waits 3 s and then compiles locally',
  { skip: lacks('gcc') },
  async () => {
    await using daemon = await FakeDaemon.start()
    daemon.hold = { class: 'unsatisfiable', text: 'nobody builds' }
    using place = new Workplace({ MESH_SOCKET: daemon.socket })
    place.write('a.c', `int a;\n${LONG}`)
    const { ended } = place.start('cc', 'gcc', '-c', 'a.c')
    await until('the source to be submitted', async () => daemon.submission)
    await daemon.stop()
    const { code, stderr } = await ended
    assert.match(
      stderr,
      /^mesh cc: compiled here: the connection to the daemon was lost and not restored within 3 s: .*\n$/,
    )
    assert.equal(code, 0)
    assert(existsSync(join(place.directory, 'a.o')))
  },
)

test(
  'cc: a source is compiled locally if all workers are drained',
  { skip: lacks('gcc') },
  async () => {
    await using daemon = await FakeDaemon.start()
    daemon.hold = { class: 'drain', text: 'w1: a new disk' }
    using place = new Workplace({ MESH_SOCKET: daemon.socket })
    place.write('a.c', `int a;\n${LONG}`)
    const { code, stderr } = await place.start('cc', 'gcc', '-c', 'a.c').ended
    assert.match(stderr, /^mesh cc: compiled here: no worker takes jobs now; /)
    assert.equal(code, 0)
    assert.deepEqual(
      [...daemon.requests.values()].map(({ view }) => view.state),
      ['cancelled'],
    )
  },
)

test(
  'cc: a result is not used if a header was edited while its job waited',
  { skip: lacks('gcc') },
  async () => {
    await using daemon = await FakeDaemon.start()
    using place = new Workplace({ MESH_SOCKET: daemon.socket, MESH_CC_LOCAL: '1' })
    const cache = join(place.directory, 'cache')
    place.env['MESH_CC_CACHE'] = cache
    place.write('a.c', `#include "v.h"\nchar v[] = V;\n${LONG}`)
    place.write('v.h', '#define V "BEFORE"\n')
    // A local compile provides the result that a worker would send. In the cache, it follows a checksum and a stamp.
    await place.start('cc', 'gcc', '-c', 'a.c').ended
    const [path = ''] = globSync(`${cache}/**/*.result`)
    const entry = readFileSync(path).subarray(4)
    const results = [entry.subarray(entry.indexOf('\n') + 1)]
    rmSync(path)
    daemon.outputOf = (job) => (job.name.startsWith('check-') ? passedCheck(job) : results.pop())
    daemon.hold = { class: 'unsatisfiable', text: 'nobody builds' }
    delete place.env['MESH_CC_LOCAL']

    const { ended } = place.start('cc', 'gcc', '-c', 'a.c')
    await until('the source to be submitted', async () => daemon.submission)
    place.write('v.h', '#define V "AFTER-EDIT"\n')
    daemon.release()
    const { code, stderr } = await ended
    assert.equal(code, 0, stderr)
    assert.deepEqual(results, [])
    assert.doesNotMatch(stderr, /does not work on a worker/)
    assert(readFileSync(join(place.directory, 'a.o')).includes('AFTER-EDIT'), stderr)
  },
)

test(
  'cc: configure probes compile without any message from mesh',
  { skip: lacks('gcc') },
  async () => {
    using place = new Workplace({ MESH_SOCKET: '/nonexistent' })
    place.write('try.c', 'int a;\n')
    const { code, stderr } = await place.start('cc', 'gcc', '-c', 'try.c').ended
    assert.deepEqual([code, stderr], [0, ''])
  },
)

test('cc: a ccache wrapper in the command is skipped', { skip: lacks('gcc') }, async () => {
  using place = new Workplace({ MESH_CC_LOCAL: '1' })
  place.write('a.c', 'int a;\n')
  const ccache = place.write('ccache', '#!/bin/sh\nexit 9\n', 0o755)
  const { code, stderr } = await place.start('cc', ccache, 'gcc', '-c', 'a.c').ended
  assert.deepEqual([code, stderr], [0, ''])
  assert(existsSync(join(place.directory, 'a.o')))
})

test('cc: the error for an invalid setting names the variable', async () => {
  using place = new Workplace({ MESH_CC_CACHE_SIZE: 'much' })
  const { code, stderr } = await place.mesh('cc', 'gcc', '-c', 'a.c')
  assert.equal(code, 2)
  assert.match(stderr, /MESH_CC_CACHE_SIZE=much: expected a size such as 5GiB/)
})

test(
  'cc: an existing object in a read-only directory is overwritten in place',
  { skip: lacks('gcc') },
  async (t) => {
    using place = new Workplace({ MESH_CC_LOCAL: '1' })
    // Root may write everywhere otherwise.
    if (process.geteuid?.() === 0)
      place.launcher = ['setpriv', '--bounding-set=-dac_override,-dac_read_search']
    if ((await place.mesh('--version')).code !== 0)
      return t.skip(lacks('setpriv') || 'no capability can be dropped here')
    place.write('a.c', `int a;\n${LONG}`)
    const object = place.write('closed/a.o', '')
    chmodSync(dirname(object), 0o555)
    const { code, stderr } = await place.start('cc', 'gcc', '-c', 'a.c', '-o', 'closed/a.o').ended
    chmodSync(dirname(object), 0o755)
    assert.deepEqual([code, stderr], [0, ''])
    assert.notEqual(readFileSync(object).byteLength, 0)
  },
)

test('cc: non-UTF-8 arguments reach the compiler unchanged', { skip: lacks('gcc') }, () => {
  using place = new Workplace({ MESH_SOCKET: '/nonexistent' })
  const script = `name=$(printf 'l\\344t') && echo 'char name[] = NAME;' >"$name.c" &&
    "${MESH}" cc gcc "-DNAME=\\"$name\\"" -c "$name.c" -o a.o`
  execFileSync('/bin/sh', ['-c', script], { cwd: place.directory, env: place.env })
  assert(readFileSync(join(place.directory, 'a.o')).includes(Buffer.from('l\xe4t\0', 'latin1')))
})

test('cc: using mesh without cc as a compiler launcher prints advice', async () => {
  using place = new Workplace({ MESH_SOCKET: '/nonexistent' })
  for (const words of [
    ['/usr/bin/cc', 'gcc', '-c', 'a.c'],
    ['g++-12', '-c', 'a.cc'],
  ]) {
    const { code, stderr } = await place.mesh(...words)
    assert.equal(code, 2)
    assert(stderr.includes(`mesh cc ${words[0]} has the mesh compile`), stderr)
    assert.match(stderr, /one program .* docs\/compilers\.md/)
  }
})
