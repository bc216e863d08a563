/** ThinLTO links by real clang and lld, compared with a distributor that only runs the linker's commands. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { normalizeIndex } from '../../src/compile/lto/summary-index.ts'
import { Workplace } from '../cli/mesh-process.ts'
import { lacks } from '../support/needs.ts'
import { MESH } from '../support/programs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, shell, succeeds } from './compiles.ts'
import { openMesh, startPair } from './meshes.ts'

const options = { skip: lacks('bash', 'python3', 'clang-22', 'ld.lld-22', 'llvm-bcanalyzer-22') }
const CLANG = 'clang-22 -O2 -g -flto=thin'
const LINK = `${CLANG} -fuse-ld=lld main.o libx.a`
const BY_MESH = `-fthinlto-distributor=${MESH} -Xthinlto-distributor=thinlto`
const FILES = {
  'main.c':
    'int f(int), g(int);\nint main(int c, char **v) {\nif (c > 3)\nreturn g(g(c));\nreturn f(c) + g(c) - 8; }\n',
  'f.c': 'static int sum;\nint f(int x) { return sum += 3 * x; }\n',
  'g.c': '__attribute__((noinline)) int g(int x) { return 5 * x; }\n',
  plain: `#!/usr/bin/env python3
import json, subprocess, sys
link = json.load(open(sys.argv[-1]))
sys.exit(max(subprocess.call(link['common']['args'] + job['args']) for job in link['jobs']))
`,
}

/** Writes and compiles the project. main.o imports from f.o, which comes before g.o in the archive. */
async function compile(
  place: Workplace,
  changes: Readonly<Record<string, string>> = {},
  flags = '',
) {
  for (const [path, text] of Object.entries({ ...FILES, ...changes })) place.write(path, text)
  await succeeds(
    place,
    `chmod +x plain; ${CLANG} ${flags} -c *.c && rm -f libx.a && ar rcS libx.a f.o g.o`,
  )
}

/** Links with mesh and without, asserts equal programs and messages, and returns the statistics. */
async function link(place: Workplace, command = LINK, env: Readonly<Record<string, string>> = {}) {
  const { stderr } = await succeeds(
    place,
    `mesh with --json --thinlto -- ${command} -o program`,
    env,
  )
  const plain = await succeeds(
    place,
    `${command} -fthinlto-distributor=./plain -o expected && cmp program expected && ./program`,
  )
  assert.equal(stderr, plain.stderr)
  return await lastBuild(place)
}

const reasonsOf = (counts: readonly { readonly reason: string }[]) =>
  counts.map(({ reason }) => reason).toSorted()
const withAssembly = (text: string) => ({
  'g.c': `__attribute__((noinline)) int g(int x) { asm(${JSON.stringify(text)}); return 5 * x; }\n`,
})
const EMBEDS = withAssembly('.pushsection .rodata; .incbin "data"; .popsection')

test('thinlto: back ends run on the mesh and are cached', options, async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const { desk } = await startPair(mesh, root, { isSealed: true })
  using _ = withWarmProcess(desk)
  await compile(desk)
  // The three nodes share one thread, and each writes 290 MB of clang. On a busy disk, a build would stop waiting for them.
  const first = await link(desk, LINK, { MESH_CC_FALLBACK: '0' })
  assert.deepEqual([outcomesOf(first), first.local, first.requests.length], [{ remote: 3 }, [], 1])
  assert.deepEqual(outcomesOf(await link(desk)), { localHit: 3 })

  await t.test(
    'another checkout and user get hits, without mesh with or a resident process',
    async () => {
      const env = { MESH_CC_CACHE: join(desk.directory, 'cache'), MESH_WARM: '0' }
      await succeeds(
        desk,
        `mkdir 'b c'; cp *.c 'b c'; cd 'b c'; ${CLANG} -ffile-prefix-map="$PWD=$OLDPWD" -c *.c; ar rcS libx.a f.o g.o
      ${CLANG} -fuse-ld=lld "$PWD/main.o" libx.a ${BY_MESH} -o "$PWD/other" && cmp other ../expected`,
        env,
      )
      assert.deepEqual(outcomesOf(await lastBuild(desk, env)), { remoteHit: 3 })
    },
  )

  await t.test(
    'an edit misses only in its module and the modules that import from it',
    async () => {
      await compile(desk, { 'f.c': FILES['f.c'].replace('3 * x', 'x * x * x + 2') })
      const build = await link(desk)
      assert.deepEqual(outcomesOf(build), { localHit: 1, remote: 2 })
      assert.deepEqual(reasonsOf(build.misses), ['libx.a(f.o), the ThinLTO index changed'])
    },
  )

  await t.test('a sample profile is an input', async () => {
    const use = '-fprofile-sample-use=samples'
    await compile(desk, { samples: 'other:1:1\n 1: 1\n' }, use)
    const programs = new Set<string>()
    for (const hot of [2, 3]) {
      desk.write('samples', `main:20000:10000\n 1: 10000\n ${hot}: 10000\n ${5 - hot}: 1\n`)
      assert.deepEqual(outcomesOf(await link(desk, `${LINK} ${use}`)), { remote: 3 })
      programs.add(desk.read('program'))
    }
    assert.equal(programs.size, 2)
  })

  await t.test('warnings and errors are those of clang', async () => {
    await compile(desk, withAssembly('.warning "careful"'))
    assert.deepEqual(outcomesOf(await link(desk)), { localHit: 2, remote: 1 })
    await compile(desk, withAssembly('nonsense'))
    const { code, stderr } = await shell(desk, `mesh with --thinlto -- ${LINK}`)
    assert.equal(code, 1)
    assert.match(stderr, /error: .*instruction mnemonic/)
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { localHit: 2, failed: 1 })
  })

  await t.test(
    'a file that the linker does not list makes its back end local and uncached',
    async () => {
      await compile(desk, EMBEDS)
      for (const data of ['old', 'new']) {
        desk.write('data', data)
        assert.deepEqual(reasonsOf((await link(desk)).local), [
          'it uses data, which mesh did not foresee',
        ])
      }
    },
  )

  await t.test('^C cancels the request', async () => {
    await compile(desk, withAssembly('.rept 30000\n.rept 30000\n.rept 30000\n.endr\n.endr\n.endr'))
    const child = spawn(MESH, ['with', '--thinlto', '--', ...LINK.split(' ')], {
      cwd: desk.directory,
      env: desk.env,
      detached: true,
      stdio: 'ignore',
    })
    const ended = once(child, 'exit')
    const running = await desk
      .untilRequest('running', ({ isOpen, counts }) => isOpen === true && counts.running > 0)
      .finally(() => process.kill(-(child.pid ?? assert.fail()), 'SIGINT'))
    await ended
    await desk.untilRequest(
      'cancelled',
      ({ id, state }) => id === running.id && state === 'cancelled',
    )
  })
})

test('thinlto: without a mesh the back ends run here and are cached', options, async () => {
  using place = new Workplace()
  await compile(place)
  const { stderr } = await succeeds(place, `${LINK} ${BY_MESH} && ./a.out`)
  assert.match(stderr, /^mesh cc: compiled here: .*\n$/)
  place.env['MESH_CC_LOCAL'] = '1'
  assert.deepEqual(outcomesOf(await link(place)), { localHit: 3 })
  const unknown = await link(
    place,
    `${LINK} -Wl,--thinlto-remote-compiler-arg=-march=native ${BY_MESH}`,
  )
  assert.deepEqual(
    [outcomesOf(unknown), reasonsOf(unknown.local)],
    [{ local: 3 }, ['it has the option -march=native']],
  )

  for (const [option, dropped] of [
    ['-gsplit-dwarf', '-plugin-opt=dwo_dir=p-dwo'],
    ['-Wl,-mllvm,-inline-threshold=0', '-mllvm=-inline-threshold=0'],
  ]) {
    const command = `${LINK} ${option} -o p`
    await succeeds(
      place,
      `${command} && mv p expected && mesh with --thinlto -- ${command} && cmp p expected`,
    )
    assert.deepEqual(reasonsOf((await lastBuild(place)).local), [
      `ThinLTO ran in the linker: lld does not distribute ${dropped}`,
    ])
  }
  await succeeds(place, `mkdir é; mesh with --thinlto -- ${LINK} -o é/p && é/p`)
  assert.match((await shell(place, `${LINK} ${BY_MESH} -o é/p`)).stderr, /MESH0403.*empty object/)
  assert.match((await shell(place, 'mesh thinlto main.c')).stderr, /MESH0002.*job file of lld/)
})

test(
  'thinlto: renaming keeps the order of modules, and throws only RangeError for a damaged index',
  options,
  async () => {
    using place = new Workplace()
    await compile(place)
    await succeeds(place, `${CLANG} -fuse-ld=lld main.o f.o g.o -Wl,--thinlto-index-only`)
    const index = readFileSync(join(place.directory, 'main.o.thinlto.bc'))
    const { bytes, paths } = normalizeIndex(index, '/d')
    assert.deepEqual(Object.fromEntries(paths), { 'f.o': '/d/000000.o', 'main.o': '/d/000001.o' })
    assert.deepEqual(normalizeIndex(bytes, '/d').bytes, bytes)
    assert.throws(() => normalizeIndex(index.subarray(0, 60), '/d'), RangeError)
    for (const [at, byte] of index.entries())
      for (let bit = 1; bit < 256; bit *= 2)
        try {
          normalizeIndex(Buffer.from(index.with(at, byte ^ bit)), '/d')
        } catch (error) {
          assert(error instanceof RangeError, String(error))
        }
  },
)

test(
  'thinlto: sorted indexes with aliases and devirtualization give the same objects',
  options,
  async () => {
    using place = new Workplace()
    const numbers = Array.from({ length: 40 }, (_, at) => at)
    const each = (line: (at: number) => string) => numbers.map(line).join('\n')
    const types = each((at) => `struct S${at} { S${at}(); virtual int f(); }; int call(S${at} *);`)
    place.write('a.cc', `${types} int main() { return 0 ${each((at) => `+ call(new S${at})`)}; }`)
    place.write(
      'b.cc',
      types +
        each(
          (at) =>
            `static int n${at}; S${at}::S${at}() { n${at}++; } int S${at}::f() { return n${at}; } int call(S${at} *s) { return s->f(); }`,
        ),
    )
    const clang = `${CLANG} --driver-mode=g++ -fvisibility=hidden -fwhole-program-vtables -fno-split-lto-unit`
    await succeeds(place, `${clang} -c a.cc b.cc; mkdir d; cp b.o d/000001.o`)
    const indexOf = (name: string) =>
      normalizeIndex(readFileSync(join(place.directory, `${name}.o.thinlto.bc`)), 'd').bytes
    await succeeds(place, `${clang} -fuse-ld=lld a.o b.o -Wl,--thinlto-index-only`)
    for (const name of ['a', 'b']) {
      writeFileSync(join(place.directory, 'index'), indexOf(name))
      const { stdout } = await succeeds(place, 'llvm-bcanalyzer-22 -dump index')
      assert.match(stdout, /COMBINED_ALIAS[^]*TYPE_ID/)
      for (const pattern of [/VALUE_GUID .*?op0=(\d+)/g, /COMBINED_PROFILE .*?op0=(\d+) op1=0 /g]) {
        const ids = Array.from(stdout.matchAll(pattern), ([, id]) => Number(id))
        assert(ids.length > 0)
        assert.deepEqual(
          ids,
          ids.toSorted((a, b) => a - b),
        )
      }
      await succeeds(
        place,
        `cp ${name}.o d/000000.o; clang-22 -O2 -c d/000000.o -fthinlto-index=index -o ours &&
      clang-22 -O2 -c ${name}.o -fthinlto-index=${name}.o.thinlto.bc -o theirs && test -s ours && cmp ours theirs`,
      )
    }
  },
)
