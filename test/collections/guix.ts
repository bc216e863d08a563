/**
 * `.ci/release collections`: guix-daemon and a mesh build Guix's own recipes, and must get the same results.
 * docs/testing.md has the variables. All traffic stays in network namespaces.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { copyFileSync, globSync, mkdirSync, mkdtempDisposableSync } from 'node:fs'
import { rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { test } from 'node:test'
import { openLan, type Lan } from '../../scripts/lan.ts'
import { nameOfDerivation } from '../../src/nix/graphs/mesh-derivation.ts'
import { openMesh, type Mesh } from '../e2e/meshes.ts'
import { startGuix, type GuixMachine } from '../support/guix.ts'
import { COLLECTION, lacks } from '../support/needs.ts'
import { MESH } from '../support/programs.ts'
import { buildWithDaemon, copyDerivations, isIrreproducible } from './daemon-side.ts'
import { startBuilder, type DaemonResults } from './daemon-side.ts'
import { Farm, HOSTS } from './farm.ts'
import { surplus, verdictOn, type Results } from './results.ts'
import { ARCHIVE_PORT, DRAW, IS_SHORT, MAX_SILENT_S, namesOfSet, SET, TIMEOUT_S } from './sets.ts'

const skip = lacks('a userland with Guix', 'a seed and archives for Guix', 'ip', 'nft', 'curl')
const UNBUILT = 'neither side built it'
const IRREPRODUCIBLE = 'the daemon does not reproduce it either'

function serveArchives(lan: Lan): Disposable {
  const [program = '', ...args] = lan.at(HOSTS.desk)
  const options = ['-f', '-p', String(ARCHIVE_PORT), '-h', join(COLLECTION, 'archives')]
  const server = spawn(program, [...args, '/bin/busybox', 'httpd', ...options], { stdio: 'ignore' })
  return { [Symbol.dispose]: () => void server.kill() }
}

/** Submits all derivations at once, from a machine with Guix. Returns the exit code, and what was killed meanwhile. */
async function submit(
  desk: GuixMachine,
  farm: Farm,
  drvs: readonly string[],
): Promise<{ code: number; killed: string[] }> {
  const limits = `--timeout ${TIMEOUT_S}s --max-silent-time ${MAX_SILENT_S}s`
  let hasEnded = false
  const [{ code }, killed] = await Promise.all([
    desk
      .run(`${MESH} submit --keep-going ${limits} -o /result ${drvs.join(' ')} >/submit.log 2>&1`, {
        MESH_SOCKET: farm.socket,
        MESH_WARM: '0',
        GUIX_BUILD_OPTIONS: '--no-substitutes',
      })
      .finally(() => (hasEnded = true)),
    DRAW ? farm.disturb(drvs.map(nameOfDerivation), () => hasEnded) : [],
  ])
  return { code, killed }
}

/** Returns the verdict on each output path. The daemon builds a second time what differs. */
async function compare(
  builder: GuixMachine,
  daemon: DaemonResults,
  mesh: Results,
): Promise<Map<string, string>> {
  const verdicts = new Map<string, string>()
  const checked = new Map<string, boolean>()
  for (const [path, drv] of daemon.derivers) {
    const verdict = verdictOn(daemon.outputs.get(path), mesh.outputs.get(path))
    const differs = verdict.startsWith('other')
    if (differs && !checked.has(drv)) checked.set(drv, await isIrreproducible(builder, drv))
    verdicts.set(path, differs && checked.get(drv) ? IRREPRODUCIBLE : verdict)
  }
  return verdicts
}

/** Substitutes the paths into an empty store, and returns the first line of each program there that knows `--version`. */
async function substituteAndRun(
  { mesh, lan, farm }: { mesh: Mesh; lan: Lan; farm: Farm },
  paths: readonly string[],
): Promise<string[]> {
  await using guix = await startGuix({
    root: join(mesh.directory, 'empty'),
    within: lan.at(HOSTS.root),
    daemonArgs: [`--substitute-urls=${farm.cacheUrl}`],
  })
  const printed = await guix.output(
    `echo "$KEY" | guix archive --authorize
    guix build --no-grafts $PATHS >&2
    guix gc --verify=contents
    for path in $PATHS; do for program in "$path"/*bin/*; do
      timeout 10 setpriv --reuid=65534 "$program" --version >/version 2>&1 || continue
      echo "$program: $(head -n 1 /version)"
      break
    done; done`,
    { KEY: await farm.fromCache(['public-key']), PATHS: paths.join(' ') },
  )
  return printed.match(/^\S+: \S.*/gm) ?? []
}

test(`guix: the set ${SET} is built as by guix-daemon`, { skip }, async (t) => {
  using scratch = mkdtempDisposableSync(join(tmpdir(), 'mesh-collections-'))
  const work = resolve(process.env['MESH_COLLECTIONS_WORK'] ?? scratch.path)
  const last = join(work, `${SET}.last`)
  const report = (line: string): void => {
    t.diagnostic(line)
    writeFileSync(join(last, 'report'), `${line}\n`, { flag: 'a' })
  }
  using lan = openLan({ hosts: Object.keys(HOSTS).length })
  using _ = serveArchives(lan)
  await using builder = await startBuilder(join(work, SET), lan.at(HOSTS.desk))
  const daemon = await buildWithDaemon(builder, namesOfSet())
  const drvs = [...daemon.targets.values()]
  const paths = [...daemon.derivers.keys()]
  if (!DRAW) assert.deepEqual(surplus(paths, [...daemon.outputs.keys()]), [], 'the daemon failed')

  rmSync(last, { recursive: true, force: true })
  mkdirSync(join(last, 'logs'), { recursive: true })
  await using mesh = await openMesh(t)
  using atEnd = new DisposableStack()
  atEnd.defer(() => {
    for (const log of globSync('*.log', { cwd: mesh.directory }))
      copyFileSync(join(mesh.directory, log), join(last, log))
  })
  const within = lan.at(HOSTS.desk)
  await using desk = await startGuix({ root: join(last, 'desk'), shared: [mesh.directory], within })
  await copyDerivations(builder, desk, drvs)
  const farm = await Farm.start(mesh, lan, DRAW !== undefined)
  const { code, killed } = await submit(desk, farm, drvs)
  const ofMesh = await farm.results(paths, join(last, 'logs'))
  const moved = await farm.movedWork()
  const verdicts = await compare(builder, daemon, ofMesh)
  const wanted = paths.filter((path) => drvs.includes(daemon.derivers.get(path) ?? ''))

  report(`${[...daemon.targets.keys()].join(' ')}: mesh submit exited with ${code}`)
  for (const line of killed) report(`killed: ${line}`)
  report(
    `moved: ${moved.movedCount} compiles, ${Math.round(100 * moved.movedShare)} % of the CPU time`,
  )
  for (const [reason, count] of Object.entries(moved.stayed)) report(`stayed: ${count}, ${reason}`)
  for (const detail of moved.details) report(`unsupported: ${detail}`)
  for (const [verdict, some] of Map.groupBy(paths, (path) => verdicts.get(path))) {
    const asked = some.filter((path) => wanted.includes(path)).length
    report(`${verdict}: ${some.length} of ${paths.length} outputs, ${asked} of them asked for`)
    if (verdict !== 'equal') for (const path of some) report(`  ${path}`)
  }
  for (const line of daemon.tests.toSorted())
    report(`tests of ${line}${ofMesh.tests.includes(line) ? '' : ', under the daemon'}`)
  for (const line of surplus(ofMesh.tests, daemon.tests)) report(`tests of ${line}, on the mesh`)

  await t.test('the outputs have the same NAR hashes and references', async () => {
    const expected = DRAW ? ['equal', UNBUILT, IRREPRODUCIBLE] : ['equal']
    const differences = [...verdicts].filter(([, verdict]) => !expected.includes(verdict))
    assert.deepEqual(differences, [], await desk.output('tail -n 40 /submit.log'))
    assert.equal(code, [...verdicts.values()].includes(UNBUILT) ? 1 : 0)
  })

  await t.test('the same numbers of tests pass and are skipped', () => {
    assert.deepEqual(ofMesh.tests.toSorted(), daemon.tests.toSorted())
    if (!DRAW) assert.match(daemon.tests.join('\n'), /^acl-\S+ 6 PASS, \d+ SKIP/m)
  })

  await t.test('compiles have run on other workers', () => assert(moved.movedCount > 0))

  if (DRAW) await t.test('a worker and the root were killed', () => assert.equal(killed.length, 2))

  if (!IS_SHORT)
    await t.test('an empty store substitutes the results, and their programs run', async () => {
      const built = wanted.filter((path) => ofMesh.outputs.has(path))
      const versions = await substituteAndRun({ mesh, lan, farm }, built)
      for (const line of [`substituted: ${built.length} outputs`, ...versions]) report(line)
      assert.match(versions.join('\n'), DRAW ? /./ : /hello: hello \(GNU Hello\) 2\.10$/m)
    })
})
