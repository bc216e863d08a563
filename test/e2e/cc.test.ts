/** Builds with make that know nothing of the mesh: their objects, their caches, and what happens when the mesh fails. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { z } from 'zod'
import { RequestView } from '../../src/wire/api/api.ts'
import { until } from '../../scripts/cluster.ts'
import { releasedPrograms } from '../compat/released.ts'
import { lacksSandbox } from '../support/namespaces.ts'
import { lacks } from '../support/needs.ts'
import { MESH, PROGRAMS } from '../support/programs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, shell, succeeds } from './compiles.ts'
import { openMesh, startPair, type Desk } from './meshes.ts'

const skip = lacks('bash', 'gcc', 'make')
/** Padding, since very short sources are treated as configure probes and compile locally without a message. */
const LONG = `/* ${'a'.repeat(1024)} */\n`
const FILES = {
  Makefile: `program: a.o out/b.o
	$(CC) $^ -o $@
a.o: a.c
	$(CC) $(CFLAGS) -O1 -Wall -Iinc -MMD -c $<
out/b.o: b.c
	mkdir -p out; $(CC) $(CFLAGS) -O1 -Iinc -MMD -c $< -o $@
clean:
	rm -rf program a.o a.d out
-include a.d out/b.d
`,
  'a.c': `#include "n.h"\n#include <stdio.h>\nint b(void);\nint main(void) { int unused; printf("%d\\n", N + b()); }\n${LONG}`,
  'b.c': `static const int n = 21;\nint b(void) { return n; }\n${LONG}`,
  'inc/n.h': '#define N 21\n',
}
const MADE = 'cksum a.o a.d out/b.o out/b.d program'

function writeProject(desk: Desk, directory: string): void {
  for (const [path, text] of Object.entries(FILES)) desk.write(`${directory}/${path}`, text)
}

async function openFarm(t: TestContext) {
  await using stack = new AsyncDisposableStack()
  const mesh = stack.use(await openMesh(t))
  const root = await mesh.start({ name: 'root', role: 'root' })
  const { desk } = await startPair(mesh, root, { isSealed: true })
  const warm = stack.use(withWarmProcess(desk))
  const kept = stack.move()
  return { root, desk, warm, [Symbol.asyncDispose]: () => kept.disposeAsync() }
}

test(
  'cc: mesh make matches plain make and explains each cache miss',
  { skip: skip || lacksSandbox() },
  async (t) => {
    await using farm = await openFarm(t)
    const { desk } = farm
    writeProject(desk, 'p')
    const here = await succeeds(desk, `cd p; make -s; ${MADE}; make -s clean`)
    const built = await succeeds(desk, `cd p; mesh make -sj; ${MADE}`)
    assert.equal(built.stdout, here.stdout)
    assert.match(here.stderr, /a\.c:4:22: warning: unused variable ‘unused’/)
    assert(built.stderr.startsWith(here.stderr), built.stderr)
    // On a slow machine, even this build may be long enough for the tables.
    if (((await lastBuild(desk)).timing?.elapsedMs ?? 0) < 10_000)
      assert.match(
        built.stderr.slice(here.stderr.length),
        /^p: make: 2 compiles in [\d.]+s: 2 compiled on the mesh; this build: http\S+\n$/,
      )
    const { stdout: stats } = await succeeds(desk, 'mesh cc --stats')
    assert.match(stats, /^p: make: 2 compiles.*\n +compiled on the mesh +█+ +2 100%$/m)
    assert.match(stats, /^ +elapsed +█[^]* +compiles on workers +█/m)
    assert.partialDeepStrictEqual((await lastBuild(desk)).timing, { untimed: 0, meshCpus: 2 })

    const reasonsAfter = async (command: string) => {
      await succeeds(desk, `cd p; ${command}`)
      return (await lastBuild(desk)).misses.map(({ reason, files }) => [reason, files.toSorted()])
    }
    desk.write('p/inc/n.h', '#define N 4\n')
    assert.deepEqual(await reasonsAfter('mesh make'), [['inc/n.h changed', ['a.c']]])
    assert.equal((await succeeds(desk, 'p/program')).stdout, '25\n')
    desk.write('p/n.h', '#define N 5\n')
    assert.deepEqual(await reasonsAfter('rm a.o; mesh make'), [['n.h appeared', ['a.c']]])
    assert.equal((await succeeds(desk, 'p/program')).stdout, '26\n')
    assert.deepEqual(await reasonsAfter('mesh make -B CFLAGS=-DX'), [
      ['options changed: -DX added', ['a.c', 'b.c']],
    ])

    const [id = ''] = (await lastBuild(desk)).requests
    const waited = await succeeds(desk, `mesh wait ${id}`)
    assert.match(waited.stderr, /^ +2 +options changed: -DX added /m)
    assert.match(waited.stderr, /^ +compiles on workers +█/m)
    assert.match((await succeeds(desk, `mesh jobs show ${id}/a.o`)).stdout, /^a\.o-\w{10} \(j-/)
    const page = await succeeds(desk, `mesh report ${id} -o build.html; cat build.html`)
    assert(page.stdout.includes('"reason":"options changed: -DX added"'))

    // A hit needs neither the root nor the daemon.
    const again = await succeeds(
      desk,
      `cd p; make -s clean; make -s CC='mesh cc '$(command -v cc)`,
      { MESH_SOCKET: '/nonexistent' },
    )
    assert.equal(again.stderr, here.stderr)
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { localHit: 2 })
    assert.equal((await lastBuild(desk)).timing?.untimed, 0)
  },
)

test(
  'cc: results are shared across users and directories only if the object would be identical',
  { skip },
  async (t) => {
    await using farm = await openFarm(t)
    const { desk } = farm
    const far = `${'long-'.repeat(6)}name/q`
    for (const directory of ['p', far]) writeProject(desk, directory)
    for (const [options, isShared] of [
      ['-O2 -c a.c -Iinc', true],
      ['-g -c a.c -Iinc', false],
      ['-g -fdebug-prefix-map=$PWD=. -c a.c -Iinc', true],
      ['-c $PWD/a.c -I$PWD/inc', false],
      ['-g -ffile-prefix-map=$PWD=. -c $PWD/a.c -I$PWD/inc -o $PWD/a.o', true],
      ['-c ../${PWD##*/}/a.c -Iinc', false],
    ] as const) {
      const outcomes = []
      for (const [user, directory] of ['p', far].entries()) {
        const env = { MESH_CC_CACHE: join(desk.directory, `cache${user}`), MESH_CC_FALLBACK: '0' }
        const resultOf = (launcher: string) =>
          succeeds(
            desk,
            `cd ${directory}; rm -f a.[od]; ${launcher} gcc -Wall -MD -MP ${options}; cksum a.o; cat a.d`,
            env,
          )
        // Compiles of one process group are one build, and its request runs a job once.
        assert.deepEqual(await resultOf('setsid -w mesh cc'), await resultOf(''), options)
        outcomes.push((await lastBuild(desk, env)).counts.remoteHit > 0)
        await desk.untilRequest(
          'reported',
          ({ counts }) => counts.built + counts.cached === counts.total,
        )
      }
      assert.deepEqual(outcomes, [false, isShared], options)
    }
  },
)

test('cc: builds on one mesh', { skip }, async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const { dev } = await startPair(mesh, root, { isSealed: true })

  await t.test(
    'cc: with any -j, excess compiles queue instead of falling back to the local machine',
    async () => {
      const desk = mesh.desk(dev)
      using warm = withWarmProcess(desk)
      const names = Array.from({ length: 300 }, (_, at) => `s${at}`)
      for (const name of names) desk.write(`p/${name}.c`, `int ${name};\n`)
      desk.write('p/Makefile', `all: ${names.map((name) => `${name}.o`).join(' ')}\n`)
      await succeeds(desk, 'mesh version; mesh version')
      await until('the resident process', async () => warm.pid())
      const { stderr } = await succeeds(desk, `cd p; make -s -j500 CC='mesh cc gcc'`)
      assert.equal(stderr, '')
      assert.deepEqual(outcomesOf(await lastBuild(desk)), { remote: 300 })
      assert.equal(readdirSync(join(desk.directory, 'p')).length, 601)
    },
  )

  await t.test('cc: a system directory that is missing keeps no compile local', async () => {
    const desk = mesh.desk(dev)
    desk.write('a.c', '#include <stdio.h>\nint a;\n')
    await succeeds(
      desk,
      'mesh with -- gcc -isystem /usr/local/share/no/include -I/var/no/include -c a.c',
    )
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { remote: 1 })
  })

  await t.test("cc: a build's page goes to the mesh of its own login", async () => {
    const desk = mesh.desk(dev)
    using _ = withWarmProcess(desk)
    const other = await mesh.start({ name: 'other', role: 'root,worker,store' })
    delete desk.env['MESH_SOCKET']
    for (const [name, node] of Object.entries({ first: dev, second: other })) {
      desk.write(`${name}/a.c`, `int ${name};\n`)
      const script = `cd ${name}; mkdir data; ln -s ${node.directory} data/mesh
        XDG_DATA_HOME=$PWD/data mesh with --json -- gcc -c a.c`
      const { url } = JSON.parse((await succeeds(desk, script)).stdout)
      assert.equal(new URL(url).port, new URL(node.file.http ?? '').port)
    }
  })

  await t.test(
    'cc: outputs are identical whether local CPUs or the mesh compile them',
    async () => {
      const desk = mesh.desk(dev)
      using _ = withWarmProcess(desk)
      writeProject(desk, 'p')
      const build = (make: string, env = {}) =>
        succeeds(desk, `cd p; ${make} -s -j2; ${MADE}; ls -A . out; make -s clean`, env)
      const here = await build('make')
      // The second build fills the shared cache, so the third one meets hits.
      for (const [user, cpus] of ['', '0', ''].entries()) {
        const env = {
          MESH_CC_LOCAL_CPUS: cpus,
          MESH_CC_CACHE: join(desk.directory, `cache${user}`),
        }
        assert.deepEqual(await build(`make CC='mesh cc cc'`, env), here)
        const { local, remote, remoteHit } = (await lastBuild(desk, env)).counts
        assert.equal((cpus === '0' ? 0 : local) + remote + remoteHit, 2)
      }
    },
  )

  await t.test(
    'cc: a header that changes between two compiles of a build is in the second object',
    async () => {
      const desk = mesh.desk(dev)
      using _ = withWarmProcess(desk)
      // With the old header, the second compile would be a cache hit, a job, a failed job, or a local compile.
      const cases = [
        ['hit', 'inc/hit.h', 'mesh cc gcc', ''],
        ['job', 'inc/job.h', 'mesh cc gcc', '-DOTHER'],
        ['failure', 'inc/failure.h', 'mesh cc gcc', '-DV=NEW'],
        ['hidden', 'hidden.h', 'mesh cc gcc', ''],
        ['local', 'inc/local.h', 'MESH_CC_LOCAL=1 mesh cc gcc', '-DOTHER'],
      ] as const
      const old = '#define V0 "BEFORE"\n'
      desk.write('old', old)
      desk.write('new', '#define V0 "EDITED"\n#define NEW V0\n')
      const lines = cases.flatMap(([name, edited, compiler, option]) => {
        desk.write(`${name}.c`, `#include "${name}.h"\nchar v[] = V;\n`)
        desk.write(`inc/${name}.h`, old)
        const compile = `${compiler} -w -DV=V0 -Iinc -c ${name}.c`
        const show = `grep -aoE 'BEFORE|EDITED' ${name}.o`
        const again = name === 'failure' ? compile : `${compile} ${option}`
        return [
          compile,
          `cat new >${edited}; ${compile} ${option}`,
          show,
          `cat old >${edited}; ${again}`,
          show,
        ]
      })
      const { ctimeMs } = statSync(desk.write('Makefile', `all:\n\t${lines.join('\n\t')}\n`))
      await until(
        'the headers to be old enough to be remembered',
        async () => Date.now() - ctimeMs > 2_100 || undefined,
      )
      const { stdout } = await succeeds(desk, 'make -s', { MESH_CC_FALLBACK: '0' })
      assert.equal(stdout, 'EDITED\nBEFORE\n'.repeat(cases.length))
    },
  )
})

test(
  'cc: a failing source and a lost root respect MESH_CC_FALLBACK and MESH_CC_LOCAL',
  { skip },
  async (t) => {
    await using farm = await openFarm(t)
    const { desk, root } = farm
    desk.write('bad.c', `int main(void) { return nothing; }\n${LONG}`)
    const here = await shell(desk, 'gcc -c bad.c')
    assert.equal(here.code, 1)
    assert.deepEqual(await shell(desk, 'mesh cc gcc -c bad.c'), here)
    const strict = await shell(desk, 'mesh cc gcc -c bad.c', { MESH_CC_FALLBACK: '0' })
    assert.equal(strict.code, 1)
    assert(strict.stderr.startsWith(here.stderr.trimEnd()), strict.stderr)
    assert.match(strict.stderr, /^mesh cc: exit 1.*mesh logs j-\w+\n$/m)

    desk.write('a.c', `int a = N;\n${LONG}`)
    await succeeds(desk, 'mesh cc gcc -DN=0 -c a.c')
    const jobCount = (await desk.jobs()).length
    const local = await succeeds(desk, 'mesh cc gcc -DN=1 -c a.c', { MESH_CC_LOCAL: '1' })
    assert.deepEqual([local.stderr, (await desk.jobs()).length], ['', jobCount])

    await root.stop()
    // The earlier build may still have a slot.
    const cutOff = await succeeds(desk, 'rm a.o; setsid -w mesh cc gcc -DN=2 -c a.c')
    assert.equal(cutOff.stderr, 'mesh cc: compiled here: the root cannot be reached\n')
    const refused = await shell(desk, 'rm a.o; setsid -w mesh cc gcc -DN=3 -c a.c', {
      MESH_CC_FALLBACK: '0',
    })
    assert.match(refused.stderr, /MESH0120.*the root cannot be reached/s)
    assert.notEqual(refused.code, 0)
    assert(!existsSync(join(desk.directory, 'a.o')))
    // A new build still has the results that came from the mesh.
    await succeeds(desk, 'setsid -w mesh cc gcc -DN=0 -c a.c', { MESH_CC_FALLBACK: '0' })
    // What was compiled locally is cached too.
    assert.equal(
      (await succeeds(desk, 'mesh cc gcc -DN=2 -c a.c', { MESH_CC_FALLBACK: '0' })).stderr,
      '',
    )
  },
)

for (const released of ['root', 'worker'])
  test(`cc: compiles work with a ${released} of the last release`, { skip }, async (t) => {
    await using mesh = await openMesh(t)
    const programsOf = async (role: string) =>
      role === released ? await releasedPrograms() : PROGRAMS
    const root = await mesh.start({
      name: 'root',
      role: 'root',
      programs: await programsOf('root'),
    })
    await mesh.start({
      name: 'w1',
      role: 'worker,store',
      parents: [root],
      programs: await programsOf('worker'),
    })
    const desk = mesh.desk(await mesh.start({ name: 'dev', role: 'client', parents: [root] }))
    await desk.untilReady('w1')
    using _ = withWarmProcess(desk)
    writeProject(desk, 'p')
    const here = await succeeds(desk, `cd p; make -s CFLAGS=-g; ${MADE}; make -s clean`)
    const built = await succeeds(desk, `cd p; make -s -j2 CFLAGS=-g CC='mesh cc cc'; ${MADE}`, {
      MESH_CC_FALLBACK: '0',
    })
    assert.deepEqual(built, here)
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { remote: 2 })
  })

test('cc: a build is one request, which one ^C cancels', { skip }, async (t) => {
  await using farm = await openFarm(t)
  const { desk } = farm
  const requests = async () => (await desk.ask(z.array(RequestView), '/api/requests')) ?? []
  writeProject(desk, 'p')
  // The launcher in PATH and the prefix are one compile, not two.
  await succeeds(desk, `cd p; mesh make -sj CC='mesh cc gcc'`)
  const build = await lastBuild(desk)
  assert.deepEqual(outcomesOf(build), { remote: 2 })
  assert.deepEqual(
    (await requests()).map(({ id, name, state }) => [id, name, state]),
    [[build.requests[0], 'p: make', 'done']],
  )

  // These sources keep the assembler in a very long empty loop.
  for (const name of ['a', 'b', 'c'])
    desk.write(`q/${name}.c`, `asm(".rept 30000; .rept 30000000; .endr; .endr"); int ${name};\n`)
  desk.write('q/Makefile', 'all: a.o b.o c.o\n')
  const options = {
    cwd: join(desk.directory, 'q'),
    env: desk.env,
    detached: true,
    stdio: 'ignore',
  } as const
  const child = spawn(MESH, ['make', '-j'], options)
  const ended = once(child, 'exit')
  await until('the compiles to be submitted', async () => {
    const [newest] = await requests()
    return (
      (newest?.name === 'q: make' && newest.counts.total >= 4 && newest.counts.running > 0) ||
      undefined
    )
  })
  process.kill(-(child.pid ?? Number.NaN), 'SIGINT')
  assert.notEqual((await ended)[0], 0)
  await until(
    'the request to be cancelled',
    async () => (await requests())[0]?.state === 'cancelled' || undefined,
  )
  assert.equal((await requests()).length, 2)
  assert.deepEqual(readdirSync(join(desk.directory, 'q')).toSorted(), [
    'Makefile',
    'a.c',
    'b.c',
    'c.c',
  ])

  await shell(
    desk,
    `mesh with -- sh -c 'trap "exit 2" INT; kill -INT $MESH_BUILD; while :; do sleep 0.05; done'`,
  )
  await until('the third build to end', async () => {
    const all = await requests()
    return (all.length === 3 && all[0]?.state === 'cancelled') || undefined
  })
})

test(
  "cc: later compiles succeed after one compile has cancelled the build's request",
  { skip },
  async (t) => {
    await using farm = await openFarm(t)
    const { desk } = farm
    for (const name of ['a', 'b']) desk.write(`p/${name}.c`, `int ${name};\n${LONG}`)
    desk.write(
      'p/Makefile',
      `all:
	mesh drain w1
	mesh cc gcc -c a.c
	mesh undrain w1
	mesh cc gcc -c b.c
`,
    )
    const { stderr } = await succeeds(desk, 'cd p; make -s', { MESH_WARM: '0' })
    assert.match(stderr, /compiled here: no worker takes jobs now/)
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { local: 1, remote: 1 })
  },
)
