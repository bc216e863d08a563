/** Faults and surroundings on the developer's machine that must not change a build. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { createServer } from 'node:net'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { LocalCompileLimiter } from '../../../src/compile/build/local-compile-limiter.ts'
import { killProcess } from '../../../src/proc/signal-processes.ts'
import { lastBuild, outcomesOf, shell, succeeds } from '../../e2e/compiles.ts'
import { Checkout, manifest } from '../../e2e/crates.ts'
import { releasedPrograms } from '../../compat/released.ts'
import { lacks, NEWER_RUST } from '../../support/needs.ts'
import { PROGRAMS } from '../../support/programs.ts'
import { warmPidsIn, withWarmProcess } from '../../support/warm-process.ts'
import { FakeDaemon } from '../../cli/fake-daemon.ts'
import { Workplace } from '../../cli/mesh-process.ts'

const needs = (...more: readonly ('cmake' | 'a newer Rust')[]) => ({
  skip: lacks('bash', 'gcc', 'make', ...more),
})
const LOCAL = { MESH_CC_LOCAL: '1' }
const CPUS = availableParallelism()
const RUST_BIN = join(NEWER_RUST, 'bin')

function writeSources(place: Workplace, count: number): void {
  const names = Array.from({ length: count }, (_, at) => `s${at}`)
  for (const name of names) place.write(`${name}.c`, `int ${name};\n/* ${'a'.repeat(1024)} */\n`)
  place.write('Makefile', `all: ${names.map((name) => `${name}.o`).join(' ')}\n`)
}

const noticesIn = (stderr: string) => stderr.match(/^mesh\b(?: cc)?: .*/gm) ?? []

test(
  'with: a build starts although the node never answers, and says so once',
  needs(),
  async (t) => {
    using place = new Workplace({ MESH_SOCKET: 'node.sock' })
    using _ = withWarmProcess(place)
    const server = createServer((socket) => t.after(() => socket.destroy()))
    t.after(() => server.close())
    await once(server.listen(join(place.directory, 'node.sock')), 'listening')
    writeSources(place, 5)
    const { stderr } = await succeeds(place, 'mesh make -sj')
    assert.deepEqual(noticesIn(stderr), [
      'mesh cc: compiled here: the node has not answered for 10 s',
    ])
    assert.deepEqual(outcomesOf(await lastBuild(place)), { local: 5 })
  },
)

for (const [problem, setUp] of [
  ['cannot be written', 'touch .cache .local'],
  ['has not answered for 3 s', 'mkdir -p .cache/mesh/cc; mkfifo .cache/mesh/cc/writable'],
] as const)
  test(`with: a cache directory that ${problem} costs one warning`, needs(), async () => {
    using place = new Workplace(LOCAL)
    using _ = withWarmProcess(place)
    writeSources(place, 3)
    await succeeds(place, setUp)
    for (const command of ['mesh make -sj', 'make -sB CC="mesh cc gcc"']) {
      const { stderr } = await succeeds(place, `${command} && test -s s2.o`)
      assert.deepEqual(
        noticesIn(stderr).map((line) => line.includes(`/mesh/cc ${problem}`)),
        [true],
      )
    }
  })

test('cc: a build goes on if Node does not start', needs(), async () => {
  using place = new Workplace({ ...LOCAL, NODE_OPTIONS: '--no-such-option' })
  using _ = withWarmProcess(place)
  writeSources(place, 3)
  const { stderr } = await succeeds(place, 'make -s CC="mesh cc gcc" && test -s s2.o')
  assert.equal(
    stderr,
    'mesh cc: compiled here: the resident process does not start; see mesh version\n',
  )
  const strict = { MESH_CC_FALLBACK: '0', MESH_CC_LOCAL: '0' }
  assert.equal((await shell(place, 'make -sB CC="mesh cc gcc"', strict)).code, 2)
})

test("mesh starts programs with its caller's environment, byte for byte", needs(), async () => {
  using place = new Workplace({ ...LOCAL, BIG: 'x'.repeat(120_000) })
  using _ = withWarmProcess(place)
  delete place.env['NODE_COMPILE_CACHE']
  await succeeds(
    place,
    `mkdir tools; cp /usr/bin/env tools/x-gcc; cp -a ${PROGRAMS}/.. plain; rm plain/dist/cli/warm/mesh-client-*
    cp -a ${PROGRAMS}/.. @ID@; install plain/dist/install/single-file.sh single`,
  )
  const seenBy = async (command: string) => {
    const { stdout } = await succeeds(
      place,
      String.raw`PATH=$PWD/tools:$PATH; env -u PWD a-b=1 c.d= name=n IFS=i latin=$'\344\'\n' ${command} -0 | tr '\0\n' '\n~' | cat -v`,
    )
    return stdout
      .split('\n')
      .filter(
        (line) =>
          !/^(?:MESH_(?:BUILD|CMAKE_CACHE|JOBS|LAUNCHERS|MAKE_JOBS|SCRIPT_TOOLS|WARM|PROGRAMS)|PATH|RUSTC_WRAPPER|(?:CMAKE|CARGO|CCACHE)_\w+)=/.test(
            line,
          ),
      )
      .toSorted()
  }
  const expected = await seenBy('x-gcc')
  assert(expected.includes("latin=M-d'~"))
  for (const prefix of [
    'mesh with --',
    'mesh cc',
    'MESH_WARM=0 mesh with --',
    'plain/bin/mesh with --',
    'MESH_PROGRAMS=$PWD ./single with --',
  ])
    assert.deepEqual(await seenBy(`${prefix} x-gcc`), expected, prefix)
  const { stdout } = await succeeds(place, 'ulimit -Sn 777; mesh with -- sh -c "ulimit -Sn"')
  assert.equal(stdout, '777\n')
})

test(
  "with: cargo keeps its variables and its configuration's job count @tools",
  needs('a newer Rust'),
  async () => {
    using place = new Workplace(LOCAL)
    using _ = withWarmProcess(place)
    await new Checkout(place, join(place.directory, 'p'), { RUST_BIN })
      .write({
        'Cargo.toml': manifest('my-app'),
        '.cargo/config.toml': '[build]\njobs = 997\n',
        'build.rs': 'fn main() { assert_eq!(std::env::var("NUM_JOBS").unwrap(), "997"); }',
        'src/main.rs': 'fn main() {}',
        'tests/t.rs': '#[test] fn t() { assert!(option_env!("CARGO_BIN_EXE_my-app").is_some()); }',
      })
      .run('mesh with -- cargo test --test t')
  },
)

test(
  'with: cargo goes on if the resident process dies after the metadata of a crate @tools',
  needs('a newer Rust'),
  async () => {
    using place = new Workplace({
      ...LOCAL,
      PATH: `${RUST_BIN}:/usr/bin:/bin`,
      CARGO_INCREMENTAL: '0',
    })
    using _ = withWarmProcess(place)
    const functions = Array.from(
      { length: 20 },
      (__, at) => `pub fn f${at}(v: &mut [[u8; ${at}]]) { v.sort() }`,
    )
    place.write('slow/Cargo.toml', manifest('slow'))
    place.write('slow/src/lib.rs', functions.join('\n'))
    place.write('Cargo.toml', manifest('top', '[dependencies]\nslow = { path = "slow" }'))
    place.write('src/lib.rs', 'pub use slow::f0;')
    const { child, ended } = place.start(
      'with',
      '--',
      'cargo',
      'build',
      '--release',
      '--offline',
      '-j2',
    )
    let printed = ''
    child.stderr?.on('data', function kill(bytes: Buffer) {
      if (!(printed += String(bytes)).includes('Compiling top')) return
      child.stderr?.off('data', kill)
      for (const pid of warmPidsIn(join(place.directory, 'run'))) killProcess(pid)
    })
    const { code, stderr } = await ended
    assert.equal(code, 0, stderr)
    assert.deepEqual(noticesIn(stderr), [
      'mesh cc: compiled here: the process that ran this command hung or ended early',
    ])
    assert(existsSync(join(place.directory, 'target/release/libtop.rlib')))
  },
)

test('with: a compiler may be a script around gcc', needs(), async () => {
  using place = new Workplace(LOCAL)
  using _ = withWarmProcess(place)
  writeSources(place, CPUS + 2)
  place.write('tools/exec-gcc', '#!/bin/sh\nexec gcc -std=c99 "$@"\n', 0o755)
  place.write('tools/child-gcc', '#!/bin/sh\ngcc -std=c99 "$@" || exit\n', 0o755)
  for (const name of ['exec-gcc', 'child-gcc'])
    await succeeds(
      place,
      `rm -f *.o; PATH=$PWD/tools:$PATH mesh make -s -j CC=${name} && test -s s2.o`,
    )
})

/** Logs how many copies of it run. */
const COUNTING =
  '#!/bin/sh\nmkdir -p now; touch now/$$; sleep 0.3; ls now | wc -l >>counts; rm now/$$\n'

test('with: links, and builds that bypass mesh, stay within the local CPUs', needs(), async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  using _ = withWarmProcess(place)
  place.write('tools/x-gcc', COUNTING, 0o755)
  place.write('Makefile', `all: $(addprefix t,$(shell seq ${CPUS + 3}))\nt%:\n\t$(CC) a.o\n`)
  for (const options of ['-j CC=x-gcc', '-j CC=tools/x-gcc']) {
    const { stdout } = await succeeds(
      place,
      `PATH=$PWD/tools:$PATH mesh make -s ${options} && sort -n counts | tail -1`,
    )
    assert(Number(stdout) >= 1 && Number(stdout) <= CPUS, `${options}: ${stdout}`)
  }
})

test('cc: while memory is short, one local job runs at a time', async () => {
  const localLimiter = new LocalCompileLimiter({ total: 4, freeBytes: () => 0 })
  const first = await localLimiter.acquire()
  assert.equal(localLimiter.hasRoom(4), false)
  const second = localLimiter.acquire()
  first[Symbol.dispose]()
  await second
})

function writePreset(place: Workplace): void {
  const cacheVariables = {
    CMAKE_C_COMPILER: 'gcc',
    CMAKE_C_FLAGS: '-DKEPT=0',
    CMAKE_EXPORT_COMPILE_COMMANDS: 'ON',
  }
  const preset = { name: 'dev', binaryDir: '${sourceDir}/out/${presetName}', cacheVariables }
  place.write('CMakePresets.json', JSON.stringify({ version: 3, configurePresets: [preset] }))
  place.write(
    'CMakeLists.txt',
    'cmake_minimum_required(VERSION 3.21)\nproject(p C)\nadd_executable(p a.c)\n',
  )
  place.write('a.c', 'int main(void) { return KEPT; }\n')
}

async function keepsCache(place: Workplace, ...commands: readonly string[]): Promise<void> {
  for (const command of commands) {
    const { stdout, stderr } = await succeeds(place, command)
    assert.doesNotMatch(stdout + stderr, /cache to be deleted/, command)
  }
}

test(
  'with: a cmake build directory works with and without mesh @tools',
  needs('cmake'),
  async () => {
    using place = new Workplace(LOCAL)
    using _ = withWarmProcess(place)
    writePreset(place)
    const { stderr } = await succeeds(place, 'cmake --preset dev && mesh make -C out/dev')
    assert.match(stderr, /out\/dev was configured without mesh/)
    await keepsCache(
      place,
      'mesh with -- cmake --preset dev',
      'cmake --preset dev',
      'mesh with -- sh -c "cmake --preset dev"',
      'touch CMakeLists.txt a.c; mesh make -C out/dev',
      'touch CMakeLists.txt; echo >>a.c; mesh with -- sh -c "make -C out/dev"',
    )
    assert.deepEqual(outcomesOf(await lastBuild(place)), { local: 1 })
    await keepsCache(place, 'rm -r .cache; touch a.c; make -C out/dev && out/dev/p')
    await succeeds(place, 'grep -F "\\"$(command -v gcc) " out/dev/compile_commands.json')
  },
)

test(
  'with: a busy command without compiles gets a warning, unless it is cmake configuring @tools',
  needs('cmake'),
  async () => {
    using place = new Workplace(LOCAL)
    place.write('busy.sh', '(ulimit -t 3; while :; do :; done) 2>/dev/null || true\n')
    place.write(
      'CMakeLists.txt',
      'cmake_minimum_required(VERSION 3.21)\nproject(p NONE)\nexecute_process(COMMAND sh ../busy.sh)\n',
    )
    const busy = await succeeds(place, 'mesh with -- sh busy.sh')
    assert.match(busy.stderr, /no compile of this command reached mesh/)
    const configured = await succeeds(place, 'mkdir out && cd out && mesh with -- cmake ..')
    assert.deepEqual(noticesIn(configured.stderr), [])
  },
)

test(
  'with: a cmake build directory of the last release keeps its settings @tools',
  needs('cmake'),
  async () => {
    using place = new Workplace(LOCAL)
    using _ = withWarmProcess(place)
    writePreset(place)
    await keepsCache(
      place,
      `${await releasedPrograms()}/mesh with -- cmake --preset dev`,
      'mesh with -- cmake --preset dev',
      'rm -r .cache; touch CMakeLists.txt; mesh make -C out/dev && out/dev/p',
    )
    assert.deepEqual(outcomesOf(await lastBuild(place)), { local: 1 })
  },
)
