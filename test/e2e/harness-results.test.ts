/** Tests that run on a worker give the verdicts, the output and the files that they give here. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lacks, NEWER_COMPILERS } from '../support/needs.ts'
import { lastBuild, shell, succeeds } from './compiles.ts'
import { allOf, openTestFarm, verdictsIn } from './harnesses.ts'

const CTEST = 'mesh with --tests -- ctest -j --test-dir out'
/** Skips, as many tests do, if its data is absent. */
const STATIC_READER = `#include <stdio.h>
int main(void) { FILE *f = fopen("../data/large.bin", "r"); return f && fseek(f, 299999, SEEK_SET) == 0 && fgetc(f) == 0 ? 0 : 77; }`

test(
  'tests: a worker gives the results of this machine',
  { skip: lacks('bash', 'cmake', 'make', 'gcc', 'meson', 'ninja', 'xz', 'python3') },
  async (t) => {
    await using farm = await openTestFarm(t)

    for (const [version, PATH, skip] of [
      ["Debian's", '/usr/bin:/bin', false],
      ['the newest', `${NEWER_COMPILERS}/bin:/usr/bin:/bin`, lacks('newer compilers')],
    ] as const)
      await t.test(
        `${version} ctest keeps its verdicts, arguments and reports`,
        { skip },
        async () => {
          const { place, run, read } = await farm.newCmakeProject(
            {
              passes: 'echo one; echo two >&2; echo three',
              fails: 'echo the reason; exit 3',
              crashes: 'echo before; kill -SEGV $$',
              skips: 'exit 77',
              expected: 'exit 1',
              matches: 'echo "$GREETING from $PWD"; exit 1',
            },
            `set_tests_properties(skips PROPERTIES SKIP_RETURN_CODE 77)
set_tests_properties(expected PROPERTIES WILL_FAIL ON)
set_tests_properties(matches PROPERTIES ENVIRONMENT GREETING=hello WORKING_DIRECTORY \${CMAKE_SOURCE_DIR}/t PASS_REGULAR_EXPRESSION "hello from .*/t\\n")
add_test(NAME absent COMMAND no-such-program)
add_subdirectory(sub)`,
            {
              'sub/CMakeLists.txt': String.raw`add_test(NAME words COMMAND printf "[%s]" "" "a;b" "\"\${c}\\" - /dev/null)`,
            },
            { PATH },
          )
          const ofMesh = await run(`${CTEST} --output-junit mesh.xml`)
          const own = await shell(place, 'ctest --test-dir out --output-junit own.xml')
          assert.deepEqual(
            [verdictsIn(ofMesh.stdout), ofMesh.code],
            [verdictsIn(own.stdout), own.code],
          )
          assert.match(own.stdout, /crashes .*SegFault/)
          const remote = ['passes', 'fails', 'crashes', 'skips', 'expected', 'matches', 'words']
          assert.deepEqual(ofMesh.places, allOf(remote, 'remote'))
          const casesIn = (name: string) =>
            read(`out/${name}`)
              .replaceAll(/ time(?:stamp)?="[^"]*"/g, '')
              .split('<testcase')
              .slice(1)
              .map((one) => one.replace('</testsuite>\n', '').trim())
              .toSorted()
          assert.deepEqual(casesIn('mesh.xml'), casesIn('own.xml'))
          assert.equal(ofMesh.decisions.match(/ fails .*sending/g)?.length, 1)
          assert.match(ofMesh.stderr, /failed: .*fails \(on \S+\)/)
          const { tests, failed } = await lastBuild(place)
          assert.deepEqual(
            [tests?.remote, tests?.failed, failed.toSorted()],
            [5, 3, ['absent', 'crashes', 'fails']],
          )
        },
      )

    await t.test('a test that skips without a file or a program gets them', async () => {
      const { place, run } = await farm.newCmakeProject(
        {
          tool: 'name=x; command -v ${name}z || exit 77; echo a | ${name}z | ${name}z -d',
          listing: 'test "$(ls ../data | wc -l)" = 3 || exit 77',
          attributes:
            'test "$(stat -c "%a %Y %u %s" ../data/old) $(id -u)" = "604 1000000000 $ME 0 $ME"',
        },
        `add_test(static \${CMAKE_SOURCE_DIR}/reader)
add_test(asan \${CMAKE_SOURCE_DIR}/checked)
add_test(python /usr/bin/python3 -B -c "import json, decimal")
set_tests_properties(tool listing static asan PROPERTIES SKIP_RETURN_CODE 77 ENVIRONMENT ASAN_OPTIONS=detect_leaks=0)`,
        { 'reader.c': STATIC_READER, 'data/a.o': 'a', 'data/old': '' },
        { ME: String(process.getuid?.()), UNUSED_TOKEN: 'made-up' },
      )
      await succeeds(
        place,
        `gcc -static reader.c -o reader; gcc -fsanitize=address reader.c -o checked
        head -c 300000 /dev/zero >data/large.bin; chmod 604 data/old; touch -d @1000000000 data/old`,
      )
      const names = ['tool', 'listing', 'attributes', 'static', 'asan', 'python']
      const first = await run(CTEST.replace('--tests', '--tests --send-env ME --drop-env all'))
      assert.deepEqual(first.places, allOf(names, 'remote'), first.decisions)
      assert.deepEqual(verdictsIn(first.stdout), allOf(names, 'Passed'))
      assert.match(first.decisions, /lacked: .*large\.bin/)
      assert.doesNotMatch(first.decisions, /lacked: .*gconv/)
      const second = await run(CTEST)
      assert.deepEqual(verdictsIn(second.stdout), allOf(names, 'Passed'))
      assert.doesNotMatch(second.decisions, /lacked/)
    })

    await t.test('files come back, later tests see them, and no update is lost', async () => {
      const counters = ['c1', 'c2', 'c3', 'c4']
      const appenders = ['a1', 'a2', 'a3']
      const { place, run, read } = await farm.newCmakeProject(
        {
          writes: `mkdir -p new/deep; echo a >new/deep/a; touch -d @5 new/deep/a; chmod 555 new/deep/a
            ln -s deep/a new/link; echo b >../replaced; rm ../removed ../old/x; rmdir ../old; mv ../from to`,
          reads:
            'test "$(cat new/link ../replaced to)" = "$(printf "a\\nb\\nc")"; test ! -e ../removed',
          ...allOf(counters, 'read n <../count; echo $((n + 1)) >../count'),
          ...allOf(appenders, 'echo line >>../lines'),
        },
        `set_tests_properties(reads PROPERTIES DEPENDS writes)
set_tests_properties(${counters.join(' ')} PROPERTIES RESOURCE_LOCK count)`,
        { replaced: 'old\n', removed: 'x', 'old/x': 'x', from: 'c\n', count: '0\n' },
      )
      const { code, stdout, places, decisions } = await run(CTEST)
      assert.equal(code, 0, stdout)
      assert.deepEqual(
        places,
        {
          ...allOf(['writes', 'reads', ...counters], 'remote'),
          ...allOf(appenders, `it updates ${place.directory}/lines in place`),
        },
        decisions,
      )
      assert.deepEqual([read('count'), read('lines')], ['4\n', 'line\n'.repeat(3)])
      const left = await succeeds(
        place,
        'stat -c "%a %Y" out/new/deep/a; readlink out/new/link; ls',
      )
      assert.equal(left.stdout, '555 5\ndeep/a\nCMakeLists.txt\ncount\nlines\nout\nreplaced\nt\n')
    })

    await t.test(
      'tests that overwrite one scratch file run once; one that reads it, again',
      async () => {
        // The first test to end changes the file under the other one, which has started with it.
        const pairOf = (script: string) => ({ a: `${script}; sleep 1`, b: `${script}; sleep 1` })
        const runPair = async (script: string) => {
          const { run, read } = await farm.newCmakeProject(pairOf(script), '', { 'out/n': '0\n' })
          const { places, decisions } = await run(CTEST)
          assert.deepEqual(places, allOf(['a', 'b'], 'remote'), decisions)
          return { read, repeats: decisions.match(/(?:changed|lacked): \S*\/out\//g) ?? [] }
        }
        const blind = await runPair('echo 7 >n; read n <n; echo $n >new; : >gone; rm gone')
        assert.deepEqual(
          [blind.repeats, blind.read('out/n'), blind.read('out/new')],
          [[], '7\n', '7\n'],
        )
        const reading = await runPair('read n <n; echo $((n + 1)) >n')
        assert.equal(reading.read('out/n'), '2\n')
      },
    )

    await t.test("the observer's timer does not interrupt its work on files", async () => {
      const names = Array.from({ length: 300 }, (_, at) => `out/files/${at}`)
      const { run, place } = await farm.newCmakeProject(
        { a: 'sleep 1; for name in files/*; do echo b >$name; done' },
        '',
        allOf(names, 'a'.repeat(100_000)),
      )
      // A test may not signal the observer. The tracer of this project's script is that of this farm's worker.
      const ticks = `until [ -e ended ]; do
          for file in $(grep -lsF "$PWD/t/a.sh" /proc/[0-9]*/cmdline); do
            tracer=$(sed -n 's/^TracerPid:.//p' "\${file%/*}/status")
            [ "\${tracer:-0}" = 0 ] || { touch ticked; while kill -ALRM $tracer; do :; done; }
          done
        done 2>/dev/null`
      const { places, decisions } = await run(`(${ticks}) & ${CTEST}; touch ended; wait`)
      assert.deepEqual(places, { a: 'remote' }, decisions)
      await succeeds(place, 'test -e ticked')
    })

    await t.test('times, modes and usual commands are as they are here', async () => {
      const { place, run } = await farm.newCmakeProject(
        {
          first: `test -k /tmp; test ! -e /dev/no-such-tape; cp -p ../stamp copy; sed -i s/a/b/ ../edited
            touch ../touched; : >../passed/file; rm ../passed/file; rm -r ../turned; echo >../turned
            echo >z; sleep 0.05; echo >a`,
          second: `test "$(stat -c %.9Y copy ../stamp | uniq)" = 1500000000.123456789; test a -nt z
            test ../touched -nt ../stamp; test ../passed -nt ../stamp; test "$(stat -c %a ../edited)" = 664`,
        },
        'set_tests_properties(second PROPERTIES DEPENDS first)',
        allOf(['stamp', 'edited', 'touched/a', 'passed/a', 'turned/a'], 'a\n'),
      )
      await succeeds(
        place,
        'touch -d @1500000000.123456789 stamp; touch -d @5 touched passed; chmod 664 edited',
      )
      const { stdout, places, decisions } = await run(`${CTEST} --output-on-failure`)
      assert.deepEqual(places, allOf(['first', 'second'], 'remote'), decisions)
      assert.deepEqual(verdictsIn(stdout), allOf(['first', 'second'], 'Passed'), stdout)
      await succeeds(place, 'cd out; ../t/second.sh')
    })

    await t.test(
      'a repeated test runs each time, and without the flag nothing changes',
      async () => {
        const { run, read, place } = await farm.newCmakeProject({
          random: 'sleep 0.2; head -c 8 /dev/urandom | od -An -tx8',
        })
        await run(`${CTEST} --repeat until-fail:3`)
        assert.equal((await lastBuild(place)).tests?.remote, 3)
        const log = read('out/Testing/Temporary/LastTest.log')
        assert.equal(new Set(log.match(/^ [\da-f]{16}$/gm)).size, 3)
        const plain = await run('mesh with -- ctest --test-dir out -V')
        assert.deepEqual([plain.code, plain.places, plain.stderr], [0, {}, ''])
        assert.match(plain.stdout, /Test command: \S+random\.sh$/m)
      },
    )

    await t.test('meson keeps its verdicts, its streams and the names of its logs', async () => {
      const { run, read, place } = farm.newProject({
        'meson.build': `project('p')
sh = find_program('sh')
test('passes', sh, args: ['-c', 'echo out; echo err >&2'])
test('skips', sh, args: ['-c', 'exit 77'], suite: 'other')
test('crashes', sh, args: ['-c', 'kill -ABRT $$'])
test('tap', sh, args: ['-c', 'echo 1..1; echo not ok 1'], protocol: 'tap')
test('alone', sh, args: ['-c', 'true'], is_parallel: false)
test('hangs', sh, args: ['-c', 'sleep 100'], timeout: 1)
`,
      })
      const results = () =>
        read('out/meson-logs/testlog.json')
          .trim()
          .split('\n')
          .map((line) => JSON.parse(line))
          .filter(({ result }) => result !== 'TIMEOUT')
          .map(({ name, result, returncode, stdout, stderr }) =>
            JSON.stringify([name, result, returncode, stdout, stderr]),
          )
          .toSorted()
      await succeeds(place, 'meson setup out')
      const { stdout, places, code } = await run('mesh with --tests -j2 -- meson test -C out')
      const ofMesh = results()
      const { hangs: _, ...others } = places
      assert.deepEqual(others, {
        ...allOf(['passes', 'p:other / skips', 'crashes', 'tap'], 'remote'),
        alone: 'it must run alone',
      })
      assert.match(stdout, / hangs +TIMEOUT/)
      assert.deepEqual((await lastBuild(place)).failed.toSorted(), ['crashes', 'hangs', 'tap'])
      assert.equal((await shell(place, 'meson test -C out')).code, code)
      assert.deepEqual(ofMesh, results())
    })

    await t.test('tests of meson with one command have their own verdicts', async () => {
      const { run, place } = farm.newProject({
        'meson.build': `project('p')
foreach code : ['0', '1', '2', '77']
  test('exits' + code, find_program('sh'), args: ['-c', 'exit $CODE'], env: ['CODE=' + code])
endforeach
`,
      })
      await succeeds(place, 'meson setup out')
      await run('mesh with --tests -- meson test -C out')
      const { tests, failed } = await lastBuild(place)
      assert.deepEqual([tests?.remote, failed.toSorted()], [2, ['exits1', 'exits2']])
      await succeeds(place, 'mesh cc --clear; rm out/meson-logs/testlog*')
      const { places } = await run('mesh with --tests --local-tests exits2 -- meson test -C out')
      assert.deepEqual(Object.values(places), ['--local-tests names it'])
    })
  },
)
