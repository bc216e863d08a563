/** The harness runs once, and its verdicts and exit code are the command's. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lacks, NEWER_HARNESSES } from '../support/needs.ts'
import { lastBuild, shell, succeeds } from './compiles.ts'
import { allOf, mesonVerdictsIn, openTestFarm, verdictsIn } from './harnesses.ts'

const CTEST = 'mesh with --tests -- ctest -j --test-dir out'
const ABORTED = 'Subprocess aborted***Exception:'
const MESON = 'mesh with --tests -- meson test -C out'
/** `encode` is slow, so `decode` overtakes it if both start together. */
const CODEC = { encode: 'sleep 5; cat ../source >coded', decode: 'sleep 0.2; grep -q good coded' }

const repeatingCommandIn = (stderr: string): string =>
  /^mesh: to repeat here: (.+)$/m.exec(stderr)?.[1] ?? assert.fail(stderr)

test(
  'tests: timeouts and order are those of the harness',
  { skip: lacks('bash', 'cmake', 'make', 'gcc', 'meson', 'ninja') },
  async (t) => {
    await using farm = await openTestFarm(t)

    async function newMesonProject(tests: string, files = {}, options = '') {
      const text = `project('p')\nsh = find_program('sh')\n${tests}`
      const project = farm.newProject({ ...files, 'meson.build': text })
      await succeeds(project.place, `meson setup out ${options}`)
      return {
        ...project,
        verdicts: () => mesonVerdictsIn(project.read('out/meson-logs/testlog.json')),
      }
    }

    await t.test(
      'a timeout stands, and the summary says if a worker had a part in it',
      async () => {
        const { run, read, place } = await farm.newCmakeProject(
          {
            hangs: 'echo started; sleep 100',
            babbles: 'while echo line; do sleep 0.01; done',
            prints: 'seq -f "%055g" 200000',
            unlimited: 'true',
          },
          `set_tests_properties(babbles PROPERTIES TIMEOUT 9)
set_tests_properties(hangs PROPERTIES TIMEOUT 25)
set_tests_properties(unlimited PROPERTIES TIMEOUT 0)
set_tests_properties(prints PROPERTIES RUN_SERIAL ON)`,
        )
        const { stdout, stderr, code, places } = await run(
          `${CTEST} --timeout 100 --output-junit all.xml`,
        )
        assert.deepEqual(verdictsIn(stdout), {
          ...allOf(['hangs', 'babbles'], 'Timeout'),
          ...allOf(['prints', 'unlimited'], 'Passed'),
        })
        assert.equal(code, 8)
        assert.equal(places['babbles'], 'its timeout leaves no time for a worker')
        assert.match(stderr, /^mesh: ctest runs with -j\d+\n/)
        assert.match(stderr, /the timeout of .*hangs.* includes a wait, or a run on a worker/)
        assert.match(stderr, /failed on the mesh +\S+ +1 .*\n +failed locally +\S+ +1 /)
        assert.match(read('out/all.xml'), /tests="4"\s+failures="2"/)
        assert.equal(read('out/Testing/Temporary/LastTest.log').match(/ Test: /g)?.length, 4)
        assert.deepEqual((await lastBuild(place)).failed.toSorted(), ['babbles', 'hangs'])
      },
    )

    await t.test('the printed command repeats a timeout without mesh', async () => {
      // On a worker, the test is among the first processes of its namespace.
      const hangs = '[ $$ -gt 50 ] || sleep 100'
      const cmake = await farm.newCmakeProject(
        { 'a.b': hangs, axb: 'true' },
        'set_tests_properties(a.b PROPERTIES TIMEOUT 25)',
      )
      const first = await cmake.run(CTEST)
      assert.deepEqual(verdictsIn(first.stdout), { 'a.b': 'Timeout', axb: 'Passed' })
      assert.equal(first.code, 8)
      const again = await cmake.run(repeatingCommandIn(first.stderr))
      assert.deepEqual([verdictsIn(again.stdout), again.code], [{ 'a.b': 'Passed' }, 0])
      // The next run starts the test here.
      assert.equal((await cmake.run(CTEST)).code, 0)

      const meson = await newMesonProject(`
test('it hangs', sh, args: ['-c', 'sleep 100'], timeout: 5)
test('other', sh, args: ['-c', 'true'])`)
      const { stderr } = await meson.run(`${MESON} -t 2`)
      assert.equal(repeatingCommandIn(stderr), "meson test -Cout -t2 'it hangs'")
    })

    await t.test('a test that would pass at a second run fails the command', async () => {
      const { run, read } = await farm.newCmakeProject(
        {
          hangs: '[ -e index.db ] || { touch index.db; sleep 100; }',
          snapshot: '[ -e snapshot ] || { touch snapshot; exit 1; }',
          ...CODEC,
        },
        'set_tests_properties(hangs PROPERTIES TIMEOUT 3)',
        { source: 'good again\n', 'out/coded': 'good\n' },
      )
      const { stdout, code } = await run(`${CTEST} --output-junit all.xml`)
      assert.deepEqual(
        [verdictsIn(stdout), code],
        [{ hangs: 'Timeout', snapshot: 'Failed', encode: 'Passed', decode: 'Passed' }, 8],
      )
      assert.match(read('out/all.xml'), /tests="4"\s+failures="2"/)
    })

    await t.test("a test's variables start no resident process, and its crash counts", async () => {
      const names = Array.from({ length: 11 }, (_, at) => `t${at}`)
      const { run, place } = await farm.newCmakeProject(
        allOf(names, 'echo good; kill -SEGV $$'),
        names
          .map(
            (name) =>
              `set_tests_properties(${name} PROPERTIES PASS_REGULAR_EXPRESSION good ENVIRONMENT "TZ=${name};TMPDIR=\${CMAKE_BINARY_DIR}")`,
          )
          .join('\n'),
      )
      const residents = async () => (await succeeds(place, 'mesh resident --json')).stdout
      const before = await residents()
      const { stdout, code } = await run(CTEST)
      assert.deepEqual([stdout.match(/SegFault/g)?.length, code], [11, 8], stdout)
      assert.equal(await residents(), before)
    })

    await t.test('tests that pass with one scratch file pass the command', async () => {
      const { run } = await farm.newCmakeProject({
        slow: 'sleep 2; cp ../t/slow.sh work; cmp ../t/slow.sh work',
        quick: 'sleep 0.2; cp ../t/quick.sh work; cmp ../t/quick.sh work',
      })
      const { code, stderr } = await run(CTEST)
      assert.equal(code, 0, stderr)
    })

    await t.test("meson's timeouts are its current ones, for each test", async () => {
      const tests = (edited: number) => `
test('holds', sh, args: ['-c', 'sleep 30 &'], timeout: 1)
test('edited', sh, args: ['-c', 'sleep 2'], timeout: ${edited})
test('brief', sh, args: ['-c', 'sleep 2; echo $A'], env: ['A=1'], timeout: 1)
test('ample', sh, args: ['-c', 'sleep 2; echo $A'], env: ['A=2'], timeout: 100)
test('group', sh, args: ['-c', 'trap "" TERM; kill 0'], timeout: 9)
test('remote', sh, args: ['-c', 'true'], timeout: 100)`
      const { run, place, verdicts } = await newMesonProject(tests(100))
      await succeeds(place, "sed -i '/edited/s/100/1/' meson.build")
      const { code, places } = await run(MESON)
      assert.deepEqual(verdicts(), {
        ...allOf(['holds', 'edited', 'brief'], 'TIMEOUT'),
        ...allOf(['ample', 'group', 'remote'], 'OK'),
      })
      assert.deepEqual([code !== 0, places['remote']], [true, 'remote'])
      await run(`${MESON} --timeout 50 edited`)
      assert.deepEqual(verdicts(), { edited: 'OK' })
    })

    await t.test("a test behind meson's exe_wrapper runs on a worker", async () => {
      const cross = `[binaries]\nc = 'gcc'\nexe_wrapper = 'env'\n[properties]\nneeds_exe_wrapper = true\n`
      const { run, verdicts } = await newMesonProject(
        "add_languages('c', native: false)\ntest('a', executable('a', 'a.c'))",
        { 'a.c': 'int main(void) { return 1; }', cross },
        '--cross-file cross; ninja -C out',
      )
      const { places, stdout } = await run(`${MESON} --print-errorlogs`)
      assert.deepEqual([verdicts(), places], [{ a: 'FAIL' }, { a: 'remote' }])
      assert.match(stdout, /^>>> .* \S+\/launchers\/mesh-test any \S*env \S+\/out\/a$/m)
    })

    await t.test('a program that cannot start fails, whatever is expected of it', async () => {
      const { run, place } = await farm.newCmakeProject(
        { plain: 'true', breaks: 'chmod -x ../t/broken.sh', broken: 'true' },
        `add_test(orphan \${CMAKE_SOURCE_DIR}/orphan)
set_tests_properties(broken PROPERTIES DEPENDS breaks)
set_tests_properties(plain orphan broken PROPERTIES WILL_FAIL ON)`,
        { orphan: '#!/no/such/shell\n' },
      )
      await succeeds(place, 'chmod -x t/plain.sh')
      const { stdout, code } = await run(CTEST)
      assert.deepEqual(
        [verdictsIn(stdout), code],
        [{ ...allOf(['plain', 'orphan'], 'Not Run'), broken: ABORTED, breaks: 'Passed' }, 8],
      )
      const meson = await newMesonProject(
        "test('orphan', find_program('orphan'), should_fail: true)",
        { orphan: '#!/bin/sh\n' },
      )
      const broken = await meson.run(`echo '#!/no/such/shell' >orphan; ${MESON} --no-rebuild`)
      assert.notEqual(broken.code, 0, broken.stdout)
    })

    await t.test('without -j, ctest runs one test at a time, and keeps its verdict', async () => {
      const files = { source: 'bad\n', 'out/coded': 'good\n' }
      const { run } = await farm.newCmakeProject(CODEC, '', files)
      const { stdout, stderr, code, places } = await run(
        'mesh with --tests -- ctest --test-dir out',
      )
      assert.deepEqual([verdictsIn(stdout), code], [{ encode: 'Passed', decode: 'Failed' }, 8])
      assert.deepEqual(places, allOf(['encode', 'decode'], 'remote'))
      assert.match(stderr, /^mesh: without -j, ctest runs one job at a time; to use the farm, /)
      const asked = await run('CTEST_PARALLEL_LEVEL= mesh with --tests -- ctest --test-dir out')
      assert.match(asked.stderr, /^mesh: ctest runs with -j\d+\n/)
    })

    await t.test('a swap gives a warning, and later runs keep the order', async () => {
      const files = { source: 'bad\n', 'out/coded': 'good\n' }
      const { run } = await farm.newCmakeProject(CODEC, '', files)
      const first = await run(CTEST)
      assert.equal(first.code, 0, first.decisions)
      assert.match(first.stderr, /warning: decode reads \S+\/out\/coded, which encode writes/)
      const second = await run(`echo good >out/coded; ${CTEST}`)
      assert.deepEqual(verdictsIn(second.stdout), { encode: 'Passed', decode: 'Failed' })
      assert.deepEqual(second.places, allOf(['encode', 'decode'], 'remote'))
      assert.doesNotMatch(second.stderr, /warning/)
    })

    await t.test('a test that finds its files by a pattern reads them too', async () => {
      for (const [writes, reads, verdict] of [
        ['sleep 5; echo bad >f.out', 'sleep 0.2; ! grep -s bad *.out', 'Failed'],
        ['sleep 5; mkdir -p o; echo x >o/f.txt', 'sleep 0.2; ls o/*.txt', 'Passed'],
      ] as const) {
        const { run } = await farm.newCmakeProject({ writes, reads })
        assert.match((await run(CTEST)).stderr, /warning: reads reads /)
        const { stdout, stderr } = await run(`rm -rf out/f.out out/o; ${CTEST}`)
        assert.deepEqual(verdictsIn(stdout), { writes: 'Passed', reads: verdict }, stderr)
      }
    })

    await t.test('meson keeps such tests in order too', async () => {
      const lines = Object.entries(CODEC).map(
        ([name, script]) => `test('${name}', sh, args: ['-c', '${script}'])`,
      )
      const { run, verdicts } = await newMesonProject(lines.join('\n'), { source: 'bad\n' })
      assert.match((await run(`echo good >out/coded; ${MESON}`)).stderr, /warning: decode reads /)
      const { stderr } = await run(`echo good >out/coded; ${MESON}`)
      assert.deepEqual(verdicts(), { encode: 'OK', decode: 'FAIL' }, stderr)
    })

    await t.test(
      "a test that has read a later test's file comes first in the next run",
      async () => {
        const { run } = await farm.newCmakeProject({
          reads: 'sleep 2; test -e made',
          makes: 'sleep 0.2; : >made',
        })
        await run(CTEST)
        const second = await run(`rm out/made; ${CTEST}`)
        assert.deepEqual(verdictsIn(second.stdout), { reads: 'Failed', makes: 'Passed' })
      },
    )

    await t.test('tests may write one file in any order if its contents are equal', async () => {
      const { run } = await farm.newCmakeProject(
        { shared: 'echo a >image', check: 'sleep 2; grep -q a image', static: 'echo a >image' },
        'set_tests_properties(check PROPERTIES DEPENDS shared)',
      )
      const { code, stderr } = await run(CTEST)
      assert.equal(code, 0, stderr)
      assert.doesNotMatch(stderr, /warning/)
    })

    await t.test("a preset's job count wins, and a suite that stays local gets none", async () => {
      const presets = {
        version: 3,
        configurePresets: [{ name: 'p', binaryDir: 'out' }],
        testPresets: [{ name: 'p', configurePreset: 'p', execution: { jobs: 1, timeout: 100 } }],
      }
      const { run } = await farm.newCmakeProject({ a: 'sleep 0.2', b: 'sleep 0.2' }, '', {
        'CMakePresets.json': JSON.stringify(presets),
      })
      const serial = /Start 1: a\n.*Passed.*\n *Start 2: b/
      const preset = await run('mesh with --tests -- ctest --preset p')
      assert.match(preset.stdout, serial)
      assert.match(preset.stderr, /^mesh: ctest keeps its own job count\n/)
      assert.deepEqual(preset.places, allOf(['a', 'b'], 'remote'))
      const local = await run('mesh with --tests --local-tests . -- ctest --test-dir out')
      assert.match(local.stdout, serial)
    })

    await t.test("the hook may be in two directories, and beside the project's own", async () => {
      const { run } = await farm.newCmakeProject(
        { top: 'sleep 0.2' },
        `add_subdirectory(unit)
add_subdirectory(last)
set_property(DIRECTORY PROPERTY TEST_INCLUDE_FILES \${CMAKE_SOURCE_DIR}/own.cmake)`,
        {
          'unit/CMakeLists.txt': 'add_test(unit sleep 0.2)',
          'last/CMakeLists.txt': 'add_test(last sleep 0.2)',
          'own.cmake': `set("wrapped top" false)
set(ARGC 9)
macro(add_test)
  _add_test(\${ARGV})
endmacro()`,
        },
      )
      assert.deepEqual((await run(`${CTEST}/unit`)).places, { unit: 'remote' })
      const { stdout, places } = await run(CTEST)
      const names = ['top', 'unit', 'last']
      assert.deepEqual(
        [verdictsIn(stdout), places],
        [allOf(names, 'Passed'), allOf(names, 'remote')],
      )
    })

    await t.test(
      'a newer ctest passes its words after -- to each test once',
      { skip: lacks('newer harnesses') },
      async () => {
        const { run, read } = await farm.newCmakeProject(
          { words: 'echo "$@" >>../words', hangs: 'sleep 100' },
          'set_tests_properties(hangs PROPERTIES TIMEOUT 1 LABELS slow)',
        )
        const { stdout, code } = await run(
          `CLICOLOR_FORCE=1 mesh with --tests -- ${NEWER_HARNESSES}/bin/ctest --test-dir out -- -j1`,
        )
        assert.deepEqual([read('words'), code], ['-j1\n', 8], stdout)
      },
    )

    await t.test("the report has a failed test's job and output", async () => {
      const { run, place } = await farm.newCmakeProject({ a: 'true', b: 'echo the reason; false' })
      const { stderr } = await run(CTEST)
      assert.match(
        stderr,
        /1 failed on the mesh, 1 more run on the mesh|failed on the mesh .* 1 +50%/,
      )
      const { failedOnWorkers = [], requests } = await lastBuild(place)
      assert.deepEqual(
        failedOnWorkers.map((one) => [one.test, one.outputTail]),
        [['b', 'the reason\n']],
      )
      const jobs = await shell(place, `mesh jobs --json --request ${requests[0]}`)
      assert.ok(jobs.stdout.includes(`"${failedOnWorkers[0]?.job}"`), jobs.stdout + jobs.stderr)
    })
  },
)
