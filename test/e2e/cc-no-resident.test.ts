/** A build without the resident process uses the workers, and runs no more compilers here than it has CPUs. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { allowedCpusIn } from '../../src/proc/proc-fields.ts'
import { Workplace } from '../cli/mesh-process.ts'
import { lacksSandbox } from '../support/namespaces.ts'
import { lacks } from '../support/needs.ts'
import { PROGRAMS } from '../support/programs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { succeeds } from './compiles.ts'
import { openMesh, startPair } from './meshes.ts'

const COUNT = 6
const ONE_CPU = `taskset -c ${allowedCpusIn(readFileSync('/proc/self/status', 'utf8'))[0]}`
const NO_CLIENT = `cp -a ${PROGRAMS}/.. plain; rm plain/dist/cli/warm/mesh-client-*`
const BROKEN_RESIDENT = `echo 'if (/warm-main/.test(process.argv[1])) process.exit(1)' >broken.cjs
export NODE_OPTIONS="--require $PWD/broken.cjs"`
const Report = z.object({
  build: z.object({ noResident: z.string(), counts: z.object({ remote: z.number() }) }),
})

function writeProject(place: Workplace, recipe: string): void {
  const names = Array.from({ length: COUNT }, (_, at) => `s${at}`)
  for (const name of names) place.write(`${name}.c`, `int ${name} = N;\n`)
  place.write('Makefile', `all: ${names.join('.o ')}.o\n%.o: %.c\n\t${recipe}\n`)
}

const WAYS = [
  { name: 'MESH_WARM=0', setUp: 'export MESH_WARM=0', reason: /^MESH_WARM=0 is set$/ },
  {
    name: 'a runtime directory that others can read',
    setUp: 'mkdir -p run/mesh; chmod 755 run/mesh',
    reason: /run\/mesh has the mode 755, and needs 700$/,
  },
  { name: 'a resident process that fails', setUp: BROKEN_RESIDENT, reason: /^it does not start$/ },
  {
    name: 'no C client',
    setUp: `${NO_CLIENT}; PATH=$PWD/plain/bin:$PATH`,
    reason: /mesh-client is missing/,
  },
]

test(
  'without the resident process, a build uses the workers and says why it had none',
  { skip: lacks('bash', 'gcc', 'make') || lacksSandbox() },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const { dev } = await startPair(mesh, root, { isSealed: true })
    for (const [at, { name, setUp, reason }] of WAYS.entries())
      await t.test(name, async () => {
        const desk = mesh.desk(dev)
        using warm = withWarmProcess(desk)
        writeProject(desk, `gcc -DN=${at} -c $<`)
        const { stdout } = await succeeds(
          desk,
          `${setUp}; mkdir tmp; TMPDIR=$PWD/tmp ${ONE_CPU} mesh with --json -- make -sj${COUNT}`,
        )
        const { build } = Report.parse(JSON.parse(stdout))
        assert.match(build.noResident, reason)
        assert.equal(build.counts.remote, COUNT)
        assert.deepEqual([warm.pid(), readdirSync(join(desk.directory, 'tmp'))], [undefined, []])
      })

    await t.test('the summary has the reason, and the compiles share one process', async () => {
      const desk = mesh.desk(dev)
      writeProject(desk, 'gcc -DN=9 -c $<')
      desk.write('count.cjs', 'require("fs").appendFileSync(__dirname + "/nodes", "x")')
      const { stderr } = await succeeds(
        desk,
        `NODE_OPTIONS="--require $PWD/count.cjs" mesh make -sj${COUNT}`,
      )
      assert.match(stderr, /no resident process: MESH_WARM=0 is set/)
      assert.equal(desk.read('nodes'), 'x')
    })
  },
)

/** A compiler that mesh does not know, and that fails if another one is running. Then it calls mesh, as a wrapper would. */
const EXCLUSIVE = `#!/bin/sh
mkdir running || exit 9
/usr/bin/gcc -DN=1 "$@" && rmdir running && mesh cc gcc -DN=2 "$@"
`

for (const { name, setUp, command = `mesh with -- make -sj${COUNT}`, prefix = '' } of [
  ...WAYS,
  { name: 'no mesh with', setUp: 'export MESH_WARM=0', command: `make -sj${COUNT}` },
  { name: 'a recipe with another umask', setUp: 'export MESH_WARM=0', prefix: 'umask 027;' },
  { name: 'a recipe in which Node fails', setUp: ':', prefix: 'NODE_OPTIONS=--no-such-option' },
] as readonly { name: string; setUp: string; command?: string; prefix?: string }[])
  test(
    `one CPU runs one compiler at a time: ${name}`,
    { skip: lacks('bash', 'gcc', 'make') },
    async () => {
      using place = new Workplace({ MESH_CC_LOCAL: '1' })
      using _ = withWarmProcess(place)
      place.write('exclusive', EXCLUSIVE)
      writeProject(place, `${prefix} mesh cc ./exclusive -c $<`)
      await succeeds(place, `chmod +x exclusive; ${setUp}; ${ONE_CPU} ${command} && test -s s5.o`)
    },
  )
