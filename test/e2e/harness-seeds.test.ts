/**
 * Generated suites give the same verdicts, exit code and files through mesh as under the harness alone with the same
 * job count, with Debian's version of it and with a newer one. MESH_SUITE_SEEDS sets the number of seeds.
 */
import assert from 'node:assert/strict'
import {
  appendFileSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { mapLimited } from '../../src/io/async/map-limited.ts'
import { Dice } from '../sim/dice.ts'
import { lacks, NEWER_HARNESSES } from '../support/needs.ts'
import { seedsOf } from '../support/sample.ts'
import { shell, succeeds, type Place } from './compiles.ts'
import { mesonVerdictsIn, openTestFarm, verdictsIn } from './harnesses.ts'
import { PARTS, PRIVATE, put, VARIABLES, type PartTest } from './suite-parts.ts'

const SEEDS = seedsOf(Number(process.env['MESH_SUITE_SEEDS'] ?? 6))
const SEEDS_AT_ONCE = 4
const VERSIONS = { o: '/usr/bin', n: join(NEWER_HARNESSES, 'bin') }
/** A run of meson costs several times as much as one of ctest. */
const SEEDS_PER_MESON = 6
const USUAL_TIMEOUT = 300
const OF_HARNESS =
  /^out\/(?:(?:unit\/)?Testing|meson-|\.|build\.ninja|compile_commands|CACHEDIR|scratch)|CTestTestfile|CMakeCache/

type Version = keyof typeof VERSIONS
interface Named extends PartTest {
  readonly name: string
  readonly previous: string
}

const testsOf = (part: string): Named[] =>
  PARTS[part]?.tests.map((one, at) => ({
    ...one,
    name: `${part}${at}`,
    previous: `${part}${at - 1}`,
  })) ?? []
const programOf = ({ name, program }: Named): string => program ?? `t/${name}`

function drawSuite(seed: number) {
  const dice = new Dice(seed)
  const harness = seed % SEEDS_PER_MESON === 0 ? 'meson' : 'ctest'
  const [hasOwnJobs, usesIdleCpus] = [dice.chance(0.1), dice.chance(0.15)]
  const count = dice.between(1, 4)
  const parts = Object.entries(PARTS)
    .filter(([, { only = harness }]) => only === harness)
    .map(([name, { weight }]) => ({ name, key: dice.fraction() ** (1 / weight) }))
    .toSorted((a, b) => b.key - a.key)
    .slice(0, count)
    .map(({ name }) => name)
  return {
    seed,
    harness,
    parts,
    hasOwnJobs,
    usesIdleCpus,
    isThroughLink: dice.chance(0.1),
    hasDashes: dice.chance(0.1),
    hasMultiplier: dice.chance(0.3),
    /** An earlier run leaves its history, and under ctest its hook in a subdirectory. */
    hasEarlierRun: dice.chance(harness === 'ctest' ? 0.15 : 0.05),
  } as const
}
type Suite = ReturnType<typeof drawSuite>

/** Writes what cmake would, which takes far longer. */
function writeCtestFiles(top: string, tests: readonly Named[]): void {
  const lines = tests.map((one) => {
    const properties = [
      `TIMEOUT ${one.timeout ?? USUAL_TIMEOUT} SKIP_RETURN_CODE 77`,
      one.env && `ENVIRONMENT ${one.env}`,
      one.mustFail && 'WILL_FAIL ON',
      one.isOrdered && `DEPENDS ${one.previous}`,
      one.isAlone && 'RUN_SERIAL ON',
      one.properties,
    ].filter(Boolean)
    return `add_test(${one.name} "${top}/${programOf(one)}")
set_tests_properties(${one.name} PROPERTIES ${properties.join(' ')})\n`
  })
  put(top, 'out/CTestTestfile.cmake', `subdirs("unit")\n${lines.join('')}`)
  put(top, 'out/unit/CTestTestfile.cmake', '')
  put(top, 'out/CMakeCache.txt', `CMAKE_HOME_DIRECTORY:INTERNAL=${top}\n`)
}

/** One project has the tests of all parts, and a command chooses among them. */
function mesonProject(): string {
  const tests = Object.entries(PARTS).flatMap(([part, { only }]) =>
    only === 'ctest' ? [] : testsOf(part),
  )
  const lines = tests.map((one) => {
    const options = [
      `args: [meson.current_source_dir() / '${programOf(one)}']`,
      `timeout: ${one.timeout ?? USUAL_TIMEOUT}`,
      one.env && `env: ['${one.env}']`,
      one.mustFail && 'should_fail: true',
      (one.isOrdered ?? one.isAlone) && 'is_parallel: false',
    ].filter(Boolean)
    return `test('${one.name}', sh, ${options.join(', ')})\n`
  })
  return `project('p')\nsh = find_program('sh')\n${lines.join('')}`
}

const pathsBelow = (top: string): string[] =>
  readdirSync(top, { recursive: true, encoding: 'utf8' }).toSorted()

/** Copies a configured project. Both paths have one length, so meson's binary files stay valid. */
function copyProject(from: string, top: string): void {
  assert.equal(from.length, top.length)
  for (const path of pathsBelow(from))
    if (lstatSync(join(from, path)).isDirectory()) mkdirSync(join(top, path), { recursive: true })
    else {
      const text = readFileSync(join(from, path), 'latin1').replaceAll(from, top)
      writeFileSync(join(top, path), text, 'latin1')
    }
}

function writeSuite({ seed, harness, parts }: Suite, top: string, template: string): void {
  const dice = new Dice(-seed)
  const tests = parts.flatMap(testsOf)
  mkdirSync(top)
  if (harness === 'ctest') writeCtestFiles(top, tests)
  else copyProject(template, top)
  for (const { name, script } of tests) {
    const numbers = `A=${dice.between(0, 11)} B=${dice.between(0, 11)}`
    if (script !== undefined)
      put(top, `t/${name}`, `#!/bin/sh\nset -e; ${numbers}\n${script}\n`, 0o755)
  }
  for (const part of parts) PARTS[part]?.prepare?.(top, dice)
  if (parts.includes('edited'))
    put(top, 'meson.build', mesonProject().replace('timeout: 299', 'timeout: 1'))
}

function commandOf(suite: Suite, version: Version, directory: string): string {
  const { harness, parts, hasOwnJobs, hasDashes, hasMultiplier } = suite
  const options =
    harness === 'ctest'
      ? [`--test-dir ${directory}`, hasOwnJobs && '-j2', hasDashes && version === 'n' && '-- word']
      : [
          `test -C ${directory}`,
          !parts.includes('edited') && '--no-rebuild',
          hasOwnJobs && '--num-processes 2',
          hasMultiplier && '--timeout 2',
          ...parts.flatMap(testsOf).map(({ name }) => name),
        ]
  return [join(VERSIONS[version], harness), ...options.filter(Boolean)].join(' ')
}

function filesBelow(top: string): Record<string, string> {
  const entries = pathsBelow(top)
    .filter((path) => !OF_HARNESS.test(path))
    .map((path) => {
      const [status, whole] = [lstatSync(join(top, path)), join(top, path)]
      const contents = status.isFile() ? readFileSync(whole, 'latin1').slice(0, 10_000) : ''
      const target = status.isSymbolicLink() ? readlinkSync(whole) : ''
      return [path, `${status.mode.toString(8)} ${status.uid}:${status.gid} ${contents}${target}`]
    })
  return Object.fromEntries(entries)
}

/** Returns how many tests have run on the worker. */
async function compare(suite: Suite, version: Version, farm: Place): Promise<number> {
  const { seed, harness, usesIdleCpus, isThroughLink, hasEarlierRun } = suite
  const [own, ofMesh] = [topOf(farm, seed, version, 'a'), topOf(farm, seed, version, 'm')]
  const log = `${ofMesh}.log`
  writeFileSync(log, '')
  const run = async (top: string, directory: string, prefix: string) => {
    const start = isThroughLink ? `${top}.link/` : ''
    const command = `${prefix} ${commandOf(suite, version, start + directory)} </dev/null`
    const env = { ...VARIABLES, MESH_CC_LOCAL_CPUS: usesIdleCpus ? '2' : '0' }
    const { code, stdout, stderr } = await shell({ ...farm, directory: top }, command, env)
    const verdicts =
      harness === 'ctest'
        ? verdictsIn(stdout)
        : mesonVerdictsIn(readFileSync(join(top, 'out/meson-logs/testlog.json'), 'utf8'))
    appendFileSync(log, `${command}\n${stdout}${stderr}`)
    return { code, verdicts, jobs: /^mesh: \S+ runs with -j(\d+)$/m.exec(stderr)?.[1] }
  }
  for (const top of [own, ofMesh]) {
    writeSuite(suite, top, topOf(farm, 0, version, 't'))
    symlinkSync(top, `${top}.link`)
  }
  const directories = hasEarlierRun ? ['out', 'out'] : ['out']
  if (hasEarlierRun && harness === 'ctest') {
    directories.unshift('out/unit')
    for (const top of [own, ofMesh])
      put(top, 'out/unit/CTestTestfile.cmake', 'add_test(unit /bin/true)\n')
  }
  for (const directory of directories) {
    const { jobs, ...seen } = await run(
      ofMesh,
      directory,
      `MESH_CC_LOG=${log} CTEST_PARALLEL_LEVEL= mesh with --tests --drop-env all --`,
    )
    const count = `CTEST_PARALLEL_LEVEL=${jobs ?? availableParallelism()} ${jobs ? `MESON_TESTTHREADS=${jobs}` : ''}`
    const { code, verdicts } = await run(own, directory, count)
    assert.notDeepEqual(verdicts, {})
    assert.deepEqual(seen, { code, verdicts })
    assert.deepEqual(filesBelow(ofMesh), filesBelow(own))
  }
  const remoteCount = readFileSync(log, 'utf8').match(/ ms: remote: /g)?.length ?? 0
  for (const path of [own, ofMesh, log]) rmSync(path, { recursive: true })
  return remoteCount
}

const topOf = ({ directory }: Place, seed: number, version: Version, side: string): string =>
  join(directory, `${String(seed).padStart(9, '0')}${version}${side}`)

test(
  'tests: generated suites give the verdicts and files of the harness alone',
  { skip: lacks('bash', 'cmake', 'gcc', 'meson', 'ninja', 'python3', 'newer harnesses') },
  async (t) => {
    await using farm = await openTestFarm(t)
    const place = { ...farm.newProject({}).place, directory: farm.top.path }
    for (const version of ['o', 'n'] as const) {
      const directory = topOf(place, 0, version, 't')
      put(directory, 'meson.build', mesonProject())
      await succeeds({ ...place, directory }, `${VERSIONS[version]}/meson setup out`)
    }
    const failures: string[] = []
    let remoteCount = 0
    await mapLimited(SEEDS, SEEDS_AT_ONCE, async (seed) => {
      const suite = drawSuite(seed)
      for (const version of ['o', 'n'] as const)
        try {
          const count = await compare(suite, version, place)
          remoteCount += count
        } catch (error) {
          const log = readFileSync(`${topOf(place, seed, version, 'm')}.log`, 'utf8')
          failures.push(`${seed}${version}`)
          console.error(
            `seed ${seed}, ${VERSIONS[version]}: ${JSON.stringify(suite)}\n${log}`,
            error,
          )
        }
    })
    t.diagnostic(`${SEEDS.length} seeds with two versions; ${remoteCount} tests ran on the worker`)
    assert.deepEqual(failures, [])
    assert.ok(remoteCount >= Math.floor(SEEDS.length / 2))
    assert.equal((await shell(place, `grep -rl ${PRIVATE} ${farm.nodes}`)).stdout, '')
  },
)
