/** `mesh cc` never delivers a result that an edit, a variable or a revocation has made wrong. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../scripts/cluster.ts'
import { Workplace } from '../cli/mesh-process.ts'
import { lacksSandbox } from '../support/namespaces.ts'
import { lacks, NEWER_COMPILERS } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, projectDirectory, succeeds } from './compiles.ts'
import { openMesh } from './meshes.ts'

const skip = lacks('bash', 'gcc', 'make')
const skipNewer = lacks('bash', 'newer compilers')
const NEWER = join(NEWER_COMPILERS, 'bin')
const objectOf = (place: Workplace) => readFileSync(join(place.directory, 'a.o'), 'latin1')

for (const [name, compiler, source, isCached] of [
  [
    '.incbin of a macro',
    'gcc',
    String.raw`#define A(n) __asm__(".incbin \"assets/" #n ".txt\"")` + '\nA(logo);',
    true,
  ],
  ['.incbin in pieces', 'gcc', String.raw`__asm__(".inc" "bin \"assets/logo.txt\"");`, false],
  [
    '#embed of a macro',
    `${NEWER}/gcc`,
    '#define F "assets/logo.txt"\nchar a[] = {\n#embed F suffix(,0)\n};',
    true,
  ],
  [
    '#embed of a computed name',
    `${NEWER}/clang`,
    '#define S(x) #x\nchar a[] = {\n#embed S(assets/logo.txt)\n};',
    true,
  ],
  [
    '#embed of a name that the scan cannot compute',
    `${NEWER}/clang`,
    '#define S(x, ...) #x\nchar a[] = {\n#embed S(assets/logo.txt, 1, 2)\n};',
    false,
  ],
] as const)
  test(
    `cc: the local cache detects a change in a file embedded through ${name}`,
    { skip: compiler === 'gcc' ? skip : skipNewer },
    async () => {
      using place = new Workplace({ MESH_CC_LOCAL: '1' })
      place.write('a.c', `${source}\n`)
      for (const text of ['OLD-BYTES', 'NEW-BYTES', 'NEW-BYTES']) {
        place.write('assets/logo.txt', text)
        await succeeds(place, `mesh cc ${compiler} -c a.c`)
        assert(objectOf(place).includes(text), text)
      }
      assert.equal((await lastBuild(place)).counts.localHit, isCached ? 1 : 0)
    },
  )

test(
  'cc: an environment variable that the compiler reads is part of the cache key',
  { skip: skipNewer },
  async () => {
    using place = new Workplace({ MESH_CC_LOCAL: '1' })
    using warm = withWarmProcess(place)
    await succeeds(place, 'mesh version; mesh version')
    await until('the resident process', async () => warm.pid())
    // Only the configuration file of this clang adds the directory of this header.
    place.write('a.c', '#if __has_include(<uv/unix.h>)\nint with_uv;\n#endif\n')
    for (const variable of ['', 'CLANG_NO_DEFAULT_CONFIG=1', '']) {
      const objectBy = (launcher: string) =>
        succeeds(place, `${variable} ${launcher} ${NEWER}/clang -MD -c a.c; cksum a.o; cat a.d`)
      assert.deepEqual(await objectBy('mesh cc'), await objectBy(''))
    }
    assert.deepEqual(outcomesOf(await lastBuild(place)), { local: 2, localHit: 1 })
  },
)

test(
  'cc: neither an edit during a queued compile nor a revoked worker yields a stale object',
  { skip: skip || lacksSandbox() },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const desk = mesh.desk(root)
    const addWorker = async (name: string) => {
      await succeeds(
        desk,
        `mesh-node join --data ${join(mesh.directory, name)} --name ${name} $(mesh token create --quiet)`,
      )
      await mesh.start({ name, listen: 'none', cpus: 1 })
      await desk.untilReady(name)
    }
    await addWorker('w1')
    const untilJob = (state: string, name: RegExp) =>
      until(`a job that is ${state}`, async () =>
        (await desk.jobs()).find((job) => job.state === state && name.test(job.name)),
      )
    const compile = async (env = {}) => {
      await succeeds(desk, 'setsid -w mesh cc gcc -Ifirst -Isecond -c a.c', env)
      return outcomesOf(await lastBuild(desk))
    }
    desk.write('first/other.h', '')
    for (const [at, edited] of ['second/v.h', 'first/v.h'].entries()) {
      desk.write('a.c', `#include <v.h>\nchar v${at}[] = V;\n`)
      desk.write('second/v.h', '#define V "BEFORE"\n')
      const blocker = desk.start('run', '--', 'sleep', '600')
      await untilJob('running', /sleep/)
      const compiling = compile()
      await untilJob('waiting', /^a\.o/)
      desk.write(edited, '#define V "AFTER-EDIT"\n')
      blocker.child.kill('SIGINT')
      await blocker.ended
      assert.deepEqual(await compiling, { remote: 1 })
      assert(objectOf(desk).includes('AFTER-EDIT'), edited)
    }

    const offline = { MESH_SOCKET: '/nonexistent' }
    assert.deepEqual(await compile(), { localHit: 1 })
    assert.deepEqual(await compile(offline), { localHit: 1 })
    await addWorker('w2')
    await succeeds(desk, 'mesh nodes revoke w1 --since 1h')
    assert.deepEqual(await compile(), { remote: 1 })
    assert.deepEqual(await compile(), { localHit: 1 })
  },
)

test(
  "cc: a worker's result follows a repointed system link, and a side file is never left stale",
  { skip: skip || lacksSandbox() },
  async (t) => {
    await using mesh = await openMesh(t)
    const desk = mesh.desk(await mesh.start({ name: 'one', role: 'root,store,worker' }))
    await desk.untilReady('one')
    using _ = withWarmProcess(desk)
    using project = projectDirectory()
    const place = { directory: project.path, env: desk.env }
    const compare = async (options: string, outcome: string) => {
      const made = `gcc ${options} -c m.c -o m.o; cksum m.*`
      const byMesh = await succeeds(place, `setsid -w mesh cc ${made}`)
      assert.deepEqual(outcomesOf(await lastBuild(place)), { [outcome]: 1 }, options)
      assert.equal(byMesh.stdout, (await succeeds(place, made)).stdout, options)
      assert.doesNotMatch(byMesh.stderr, /Warning/)
    }
    await succeeds(place, "mkdir a b include; echo 'int a;' >a/c.h; echo 'int b;' >b/c.h")
    await succeeds(place, "echo '#include <board/c.h>' >m.c")
    for (const [target, outcome] of [
      ['a', 'remote'],
      ['b', 'remote'],
      ['a', 'localHit'],
    ] as const) {
      await succeeds(place, `ln -sfn ../${target} include/board`)
      await compare('-isystem $PWD/include -MD', outcome)
    }
    for (const [options, outcome] of [
      ['-Wa,-a,-ad,-alms=m.lst', 'local'],
      ['-Wa,--MD,m.dep', 'local'],
      ['-Xassembler -alms=m.txt', 'local'],
      ['-Wa,-alms=m.list', 'remote'],
    ] as const)
      for (const name of ['first', 'second']) {
        await succeeds(place, `echo 'int ${name}(void) { return 1; }' >m.c`)
        await compare(`-pipe ${options}`, outcome)
      }
  },
)
