/** The harness judges timeouts, and mesh's job count hides no failure. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lacks, NEWER_HARNESSES } from '../support/needs.ts'
import { lastBuild, shell, succeeds } from './compiles.ts'
import { allOf, mesonVerdictsIn, openTestFarm, verdictsIn } from './harnesses.ts'

const CTEST = 'mesh with --tests -- ctest --test-dir out'
const MESON = 'mesh with --tests -- meson test -C out'
/** `encode` is slow, so `decode` overtakes it if both start together. */
const CODEC = { encode: 'sleep 2; cat ../source >coded', decode: 'sleep 0.2; grep -q good coded' }

test(
  'tests: timeouts and order are those of the harness',
  { skip: lacks('bash', 'cmake', 'make', 'gcc', 'meson', 'ninja'), timeout: 600_000 },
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
      'ctest alone confirms a timeout, and the reports are those of all tests',
      async () => {
        const { run, read, place } = await farm.newCmakeProject(
          {
            hangs: 'echo started; sleep 100',
            babbles: 'while echo line; do sleep 0.01; done',
            prints: 'seq -f "%055g" 200000',
            unlimited: 'true',
          },
          `set_tests_properties(babbles PROPERTIES TIMEOUT 1)
set_tests_properties(hangs PROPERTIES TIMEOUT 10)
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
        assert.match(stderr, /ctest repeats .*hangs.* without mesh, to confirm the timeout/)
        assert.doesNotMatch(stderr, /all tests again/)
        assert.match(read('out/all.xml'), /tests="4"\s+failures="2"/)
        assert.equal(read('out/Testing/Temporary/LastTest.log').match(/ Test: /g)?.length, 4)
        assert.match(read('out/Testing/Temporary/LastTimeouts.log'), /^started$/m)
        assert.deepEqual((await lastBuild(place)).failed.toSorted(), ['babbles', 'hangs'])
      },
    )

    await t.test('a timeout that only mesh has caused leaves no trace', async () => {
      // Only a test that mesh has started has this variable.
      const { run, read, place } = await farm.newCmakeProject(
        { slow: 'test -z "$MESH_TESTS" || sleep 100', other: 'true' },
        'set_tests_properties(slow PROPERTIES TIMEOUT 4)',
      )
      const { stdout, stderr, code } = await run(`${CTEST} --output-junit all.xml`)
      assert.deepEqual([verdictsIn(stdout), code], [allOf(['slow', 'other'], 'Passed'), 0])
      assert.match(stderr, /may have caused the timeout of slow, so ctest runs all tests again/)
      assert.match(read('out/all.xml'), /tests="2"\s+failures="0"/)
      await succeeds(place, 'test ! -e out/Testing/Temporary/LastTestsFailed.log')
      const { tests } = await lastBuild(place)
      assert.deepEqual([tests?.remote, tests?.local, tests?.failed], [0, 2, 0])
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

    await t.test(
      'a program that cannot start has not run, whatever is expected of it',
      async () => {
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
          [{ ...allOf(['plain', 'orphan', 'broken'], 'Not Run'), breaks: 'Passed' }, 8],
        )
      },
    )

    await t.test('a test that overtakes the writer of its file does not hide a bug', async () => {
      const files = { source: 'bad\n', 'out/coded': 'good\n' }
      const { run } = await farm.newCmakeProject(CODEC, '', files)
      const expected = [{ encode: 'Passed', decode: 'Failed' }, 8]
      const first = await run('mesh with --tests -- ctest --test-dir out')
      assert.deepEqual([verdictsIn(first.stdout), first.code], expected, first.decisions)
      const second = await run(`echo good >out/coded; ${CTEST}`)
      assert.deepEqual([verdictsIn(second.stdout), second.code], expected)
      assert.deepEqual(second.places, allOf(['encode', 'decode'], 'remote'))
      assert.doesNotMatch(second.stderr, /again/)
    })

    await t.test('a test that finds its files by a pattern reads them too', async () => {
      for (const [writes, reads, verdict] of [
        ['sleep 2; echo bad >f.out', 'sleep 0.2; ! grep -s bad *.out', 'Failed'],
        ['sleep 2; mkdir -p o; echo x >o/f.txt', 'sleep 0.2; ls o/*.txt', 'Passed'],
      ] as const) {
        const { run } = await farm.newCmakeProject({ writes, reads })
        for (const isKnown of [false, true]) {
          const { stdout, stderr } = await run(`rm -rf out/f.out out/o; ${CTEST}`)
          assert.deepEqual(verdictsIn(stdout), { writes: 'Passed', reads: verdict }, stderr)
          if (isKnown) assert.doesNotMatch(stderr, /again/)
        }
      }
    })

    await t.test('idle local CPUs do not swap new tests', async () => {
      const files = { source: 'bad\n', 'out/coded': 'good\n' }
      const { run } = await farm.newCmakeProject(CODEC, '', files, { MESH_CC_LOCAL_CPUS: '2' })
      const { stdout, decisions } = await run(CTEST)
      assert.deepEqual(verdictsIn(stdout), { encode: 'Passed', decode: 'Failed' }, decisions)
    })

    await t.test('an outage of the mesh does not swap tests', async () => {
      const { run } = await farm.newCmakeProject(CODEC, '', { source: 'good\n' })
      const { stdout, stderr } = await run(
        'MESH_SOCKET=/nowhere mesh with --tests --jobs 4 -- ctest --test-dir out',
      )
      assert.deepEqual(verdictsIn(stdout), allOf(['encode', 'decode'], 'Passed'), stderr)
    })

    await t.test('meson keeps such tests in order too', async () => {
      const lines = Object.entries(CODEC).map(
        ([name, script]) => `test('${name}', sh, args: ['-c', '${script}'])`,
      )
      const { run, verdicts } = await newMesonProject(lines.join('\n'), { source: 'bad\n' })
      for (const isKnown of [false, true]) {
        const { stderr } = await run(`echo good >out/coded; ${MESON}`)
        assert.deepEqual(verdicts(), { encode: 'OK', decode: 'FAIL' }, stderr)
        if (isKnown) assert.doesNotMatch(stderr, /again/)
      }
    })

    await t.test("a run does not pass on a later test's file", async () => {
      const { run } = await farm.newCmakeProject({
        reads: 'sleep 2; test -e made',
        makes: 'sleep 0.2; : >made',
      })
      const first = await run(CTEST)
      assert.notEqual(first.code, 0)
      const second = await run(`rm out/made; ${CTEST}`)
      assert.deepEqual(verdictsIn(second.stdout), { reads: 'Failed', makes: 'Passed' })
    })

    await t.test('tests may write one file in any order if its contents are equal', async () => {
      const { run } = await farm.newCmakeProject(
        { shared: 'echo a >image', check: 'sleep 2; grep -q a image', static: 'echo a >image' },
        'set_tests_properties(check PROPERTIES DEPENDS shared)',
      )
      const { code, stderr } = await run(CTEST)
      assert.equal(code, 0, stderr)
      assert.doesNotMatch(stderr, /wrong one/)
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
      'a newer ctest passes its words after -- to each test once, and confirms timeouts',
      { skip: lacks('newer harnesses') },
      async () => {
        const { run, read } = await farm.newCmakeProject(
          { words: 'echo "$@" >>../words', hangs: 'sleep 100' },
          'set_tests_properties(hangs PROPERTIES TIMEOUT 1 LABELS slow)',
        )
        const { stdout, stderr, code } = await run(
          `CLICOLOR_FORCE=1 mesh with --tests -- ${NEWER_HARNESSES}/bin/ctest --test-dir out -- -j1`,
        )
        assert.deepEqual([read('words'), code], ['-j1\n', 8], stdout)
        assert.match(stderr, /repeats hangs without mesh/)
        assert.doesNotMatch(stderr, /all tests again/)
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
