/** `mesh with -- cargo` gives the files and messages of cargo alone. `MESH_TEST_SEED` and `ROUNDS` choose other random edits. */
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { lacks, NEWER_RUST } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { FIRST_SEED, sampleOf } from '../support/sample.ts'
import { outcomesOf, projectDirectory, shell } from './compiles.ts'
import { Checkout, macro, manifest, WORKSPACE } from './crates.ts'
import { openMesh } from './meshes.ts'

const SEED = FIRST_SEED + 1
const ROUNDS = Number(process.env['ROUNDS'] ?? sampleOf(4))
const skip = lacks('bash', 'cc', 'script', 'a newer Rust')
const reasonsOf = (rows: readonly { reason: string }[]) =>
  rows.map(({ reason }) => reason).toSorted()

/** Each edit has three states, so that earlier ones return. */
const EDITS: Record<string, (checkout: Checkout, n: number) => unknown> = {
  module: (checkout, n) => checkout.write({ 'base/src/outer/inner.rs': `pub const N: u8 = ${n};` }),
  included: (checkout, n) => checkout.write({ 'base/text.txt': `text ${n}` }),
  script: (checkout, n) => checkout.write({ 'generated/input.txt': `input ${n}` }),
  native: (checkout, n) =>
    checkout.write({ 'generated/native.s': WORKSPACE['generated/native.s'].replace('0', `${n}`) }),
  feature: ({ env }, n) => (env['FEATURES'] = n === 0 ? '' : 'loud'),
  ...Object.fromEntries([
    ...['optional.txt', 'assets/second'].map((name) => [
      name,
      (checkout: Checkout, n: number) =>
        n === 0
          ? rmSync(join(checkout.directory, name), { force: true })
          : checkout.write({ [name]: `${n}` }),
    ]),
    ...['OF_MACRO', 'OF_SOURCE'].map((name) => [
      name,
      ({ env }: Checkout, n: number) =>
        n === 0 ? Reflect.deleteProperty(env, name) : (env[name] = `${n}`),
    ]),
  ]),
}

/** The program has the lengths of two paths, and no output has the paths themselves. */
const PATH_READERS = {
  '.mesh-cc.toml': 'map-paths = true',
  '.cargo/config.toml': '[source]\ncrates-io.replace-with = "own"\nown.directory = "vendor"',
  'vendor/spans/.cargo-checksum.json': '{"files":{}}',
  'vendor/macros/.cargo-checksum.json': '{"files":{}}',
  'Cargo.toml': manifest('app', '[dependencies]\nspans = "0.1"'),
  'README.md': '',
  'src/main.rs': `const TOP: usize = spans::directory!().len();
    const README: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md"));
    fn main() { print!("{README}{TOP} {}", spans::SOURCE) }`,
  'vendor/spans/Cargo.toml': manifest('spans', '[dependencies]\nmacros = "0.1"'),
  'vendor/spans/src/lib.rs': `pub const SOURCE: &str = macros::source!();
    #[macro_export] macro_rules! directory { () => { env!("CARGO_MANIFEST_DIR") } }`,
  'vendor/macros/Cargo.toml': manifest('macros', '[lib]\nproc-macro = true'),
  'vendor/macros/src/lib.rs': macro(
    'source',
    'proc_macro::Span::call_site().local_file().unwrap().as_os_str().len()',
  ),
}

test('rust: crates on a mesh', { skip }, async (t) => {
  await using mesh = await openMesh(t)
  const desk = mesh.desk(await mesh.start({ name: 'solo', role: 'root,store,worker', cpus: 2 }))
  await desk.untilReady('solo')
  using top = projectDirectory()
  using _ = withWarmProcess(desk)
  const open = (name: string, env = {}) =>
    new Checkout(desk, join(top.path, name), { RUST_BIN: join(NEWER_RUST, 'bin'), ...env })
  const first = open('first one').write(WORKSPACE)

  await t.test(
    'libraries, macros, build scripts and programs are distributed and cached',
    async () => {
      const build = await first.compare()
      assert.deepEqual([outcomesOf(build), build.local], [{ remote: 6 }, []])
      assert.deepEqual(outcomesOf(await first.build()), { localHit: 6 })
    },
  )

  await t.test('a file and a variable that a macro can do without are in the key', async () => {
    first.write({ 'optional.txt': 'there' }).env['OF_MACRO'] = 'set'
    assert.deepEqual(outcomesOf(await first.build()), { localHit: 5, remote: 1 })
    const { stdout } = await first.run('target/debug/app')
    assert.equal(stdout, '0 text None false input input 0 Some("there") Some("set") 1\n')
    const { misses } = await first
      .write({ 'optional.txt': 'edited', 'base/src/unused.rs': 'unread' })
      .build()
    assert.deepEqual(reasonsOf(misses), ['optional.txt changed'])
  })

  await t.test('tests and clippy with its configuration run on the mesh', async () => {
    first.write({ 'clippy.toml': 'disallowed-names = ["unused"]' })
    for (const command of ['cargo test --no-run', 'cargo clippy']) {
      const { local, counts } = await first.compare(command)
      assert.deepEqual([local, counts.remote > 0], [[], true], command)
    }
  })

  await t.test(`random edits give the results of cargo alone (seed ${SEED})`, async () => {
    const edit = fc.tuple(fc.constantFrom(...Object.entries(EDITS)), fc.nat(2))
    const round = fc.tuple(
      fc.array(edit, { minLength: 1, maxLength: 4 }),
      fc.constantFrom('0', '0', '1'),
    )
    for (const [edits, isLocal] of await fc.sample(round, { seed: SEED, numRuns: ROUNDS })) {
      for (const [[, apply], n] of edits) apply(first, n)
      first.env['MESH_CC_LOCAL'] = isLocal
      const { local } = await first.compare('cargo build --features="$FEATURES"')
      assert.deepEqual(
        reasonsOf(local).filter((one) => one !== 'MESH_CC_LOCAL is set'),
        [],
      )
    }
  })

  await t.test(
    'with remapped paths, another user has hits, except where a crate reads a path',
    async () => {
      const checkoutOf = (name: string) =>
        open(name, {
          RUSTFLAGS: `--remap-path-prefix=${join(top.path, name)}=/src`,
          MESH_CC_CACHE: join(top.path, `cache-${name}`),
        }).write({
          ...WORKSPACE,
          'src/main.rs':
            'const N: usize = env!("CARGO_MANIFEST_DIR").len(); fn main() { print!("{N}") }',
        })
      await checkoutOf('ann').build()
      assert.deepEqual(outcomesOf(await checkoutOf('bernard').compare()), {
        remoteHit: 4,
        remote: 2,
      })
    },
  )

  await t.test(
    'with map-paths, another user has hits, and the bytes of rustc with its option',
    async () => {
      const checkoutOf = (name: string) =>
        open(name, {
          CARGO_HOME: join(top.path, `cargo of ${name}`),
          MESH_CC_CACHE: join(top.path, `cache-${name}`),
        }).write({
          ...WORKSPACE,
          '.mesh-cc.toml': 'map-paths = true',
          [`../cargo of ${name}/.keep`]: '',
        })
      await checkoutOf('carla').build()
      const other = checkoutOf('jörg@2')
      const { tied, ...build } = await other.build()
      // `generated` reads OUT_DIR. Its output does not differ, so `app` is a hit.
      assert.deepEqual(
        [outcomesOf(build), tied?.flatMap(({ files }) => files)],
        [{ remoteHit: 5, remote: 1 }, ['generated (lib.rs)']],
      )
      const SUMS = 'cksum target/debug/app target/debug/deps/*.rlib'
      const byMesh = await other.run(SUMS)
      other.write({
        wrapper: `#!/bin/sh\nexec "$@" '--remap-path-prefix=${other.directory}=.' "--remap-path-prefix=$CARGO_HOME=/cargo"\n`,
      })
      await other.run('chmod +x wrapper && rm -r target && RUSTC_WRAPPER=$PWD/wrapper cargo build')
      assert.deepEqual(byMesh, await other.run(SUMS))
    },
  )

  for (const MESH_CC_LOCAL of ['0', '1'])
    await t.test(
      `with map-paths, a program has its own paths (MESH_CC_LOCAL=${MESH_CC_LOCAL})`,
      async () => {
        const checkoutOf = (name: string) =>
          open(name + MESH_CC_LOCAL, {
            MESH_CC_LOCAL,
            MESH_CC_CACHE: join(top.path, `paths${MESH_CC_LOCAL}`),
          }).write(PATH_READERS)
        const lengthsIn = async (checkout: Checkout) =>
          (await checkout.run('target/debug/app')).stdout
        const rightIn = ({ directory: { length } }: Checkout) =>
          `${length} ${length + '/vendor/spans/src/lib.rs'.length}`
        const [one, two] = [checkoutOf('dora'), checkoutOf('eberhard')]
        for (const checkout of [one, two]) {
          await checkout.build()
          assert.equal(await lengthsIn(checkout), rightIn(checkout))
        }
      },
    )

  await t.test('with map-paths, coverage has the real paths', async () => {
    await open('covered', { RUSTFLAGS: '-Cinstrument-coverage' })
      .write({
        '.mesh-cc.toml': 'map-paths = true',
        'Cargo.toml': manifest('covered'),
        'src/lib.rs': 'pub fn f() {}',
      })
      .compare()
  })

  await t.test('dependencies are hits in another checkout without any setting', async () => {
    const checkoutOf = (name: string) =>
      open(name).write({
        'Cargo.toml': manifest('user', '[dependencies]\nmiddle = { path = "../ann/middle" }'),
        'src/lib.rs': '',
      })
    await checkoutOf('one').build()
    assert.deepEqual(outcomesOf(await checkoutOf('two').compare()), { localHit: 2, remote: 1 })
  })

  await t.test(
    'what a macro gets from this machine keeps its crate here, and no secret reaches a node',
    async () => {
      const SECRET = 'cio-not-for-the-mesh'
      const uses = {
        token: 'std::env::var("CARGO_REGISTRY_TOKEN").ok()',
        hidden: 'std::fs::read_to_string(".env").ok()',
        program: 'std::process::Command::new("true").status().is_ok()',
        all: 'std::env::vars().count()',
        clock: 'std::time::UNIX_EPOCH.elapsed().is_ok()',
        writer: 'std::fs::write("examples/written", "").is_ok()',
      }
      const checkout = open('private', { CARGO_REGISTRY_TOKEN: SECRET }).write({
        'Cargo.toml': manifest('macros', '[lib]\nproc-macro = true'),
        '.env': SECRET,
        'src/lib.rs': Object.entries(uses)
          .map((one) => macro(...one))
          .join(''),
        'copy.txt': SECRET,
        'examples/copied.rs': 'fn main() { print!(include_str!("../copy.txt")) }',
        ...Object.fromEntries(
          Object.keys(uses).map((name) => [
            `examples/${name}.rs`,
            `fn main() { print!("{}", macros::${name}!()) }`,
          ]),
        ),
      })
      assert.deepEqual(reasonsOf((await checkout.build('cargo check --examples')).local), [
        `it reads ${checkout.directory}/.env, which may be a secret`,
        `it reads ${checkout.directory}/copy.txt, which may be a secret`,
        'it reads CARGO_REGISTRY_TOKEN, which may be a secret',
        'it reads the clock',
        'it runs true',
        'it uses the list of all variables, which cannot be traced',
        'it writes to examples/',
      ])
      for (const [status, level] of [
        ['modified().ok()', '0'],
        ['permissions()', '0'],
        ['permissions().readonly()', '3'],
      ] as const) {
        checkout.env['CARGO_PROFILE_DEV_BUILD_OVERRIDE_OPT_LEVEL'] = level
        checkout.write({
          'src/lib.rs': macro('token', `std::fs::metadata("Cargo.toml").unwrap().${status}`),
        })
        const { local } = await checkout.compare('cargo check --example token')
        assert.match(
          reasonsOf(local).join(),
          /^it loads libmacros-\w+\.so, which may use the times/,
        )
      }
      assert.equal((await shell(desk, `grep -rl ${SECRET} ${mesh.directory}/solo`)).stdout, '')
    },
  )

  await t.test('an error is that of rustc, and an incremental crate stays here', async () => {
    const checkout = open('small').write({
      'Cargo.toml': manifest('small'),
      'src/lib.rs': 'const N: u8 = "";',
    })
    assert.deepEqual(outcomesOf(await checkout.compare('cargo check', 101)), { failed: 1 })
    checkout.write({ 'src/lib.rs': '' }).env['CARGO_INCREMENTAL'] = '1'
    assert.deepEqual(reasonsOf((await checkout.build()).local), ['it is compiled incrementally'])
  })

  await t.test('a secret keeps a crate here only while it is read', async () => {
    const checkout = open('once', { AUTHORIZATION: 'secret' }).write({
      'Cargo.toml': manifest('once'),
    })
    const after = async (text: string) =>
      outcomesOf(await checkout.write({ 'src/lib.rs': text }).build())
    assert.deepEqual(
      await after('pub const A: Option<&str> = option_env!(concat!("AUTHOR", "IZATION"));'),
      { local: 1 },
    )
    await after('// This compile shows that the variable is unused.')
    assert.deepEqual(await after(''), { remote: 1 })
  })

  await t.test(
    'neither a target directory with `..` nor the width of the terminal prevents a hit',
    async () => {
      const checkout = open('narrow', { CARGO_TARGET_DIR: '../narrow/target' }).write({
        'Cargo.toml': manifest('narrow'),
        'src/main.rs': 'fn main() {}',
      })
      const at = async (width: number) =>
        outcomesOf(await checkout.build(`script -qec 'stty cols ${width}; cargo build' /dev/null`))
      assert.deepEqual([await at(80), await at(120)], [{ remote: 1 }, { localHit: 1 }])
      checkout.write({ 'src/main.rs': 'fn main() { let unused = 1; }' })
      assert.deepEqual([await at(80), await at(120)], [{ remote: 1 }, { remote: 1 }])
    },
  )

  await t.test(
    "Debian's rustc, whose macros share its standard library, is traced too",
    { skip: lacks('/usr/bin/cargo') },
    async () => {
      const build = await open('debian', { RUST_BIN: '/usr/bin', OF_MACRO: 'set' })
        .write({
          ...WORKSPACE,
          'src/main.rs': 'fn main() { print!("{} {}", middle::text(), macros::variable!()) }',
        })
        .compare()
      assert.deepEqual([outcomesOf(build), build.local], [{ remote: 6 }, []])
    },
  )

  for (const MESH_CC_LOCAL of ['0', '1'])
    await t.test(
      `cargo starts a dependent crate during code generation (MESH_CC_LOCAL=${MESH_CC_LOCAL})`,
      async () => {
        const checkout = open(`pipeline${MESH_CC_LOCAL}`, { MESH_CC_LOCAL }).write({
          'Cargo.toml': manifest('second', '[dependencies]\nendless = { path = "endless" }'),
          'src/lib.rs': 'pub const N: u8 = endless::N;',
          'endless/Cargo.toml': manifest('endless'),
          // The assembler would need many minutes for this.
          'endless/src/lib.rs': String.raw`pub const N: u8 = 1; std::arch::global_asm!(".rept 1000000\n.rept 1000\n.set n, 1\n.endr\n.endr");`,
        })
        const { stdout } = await checkout.run(`{
        set -m; mesh with -- cargo build -j2 &
        until [ -e target/debug/deps/libsecond-*.rlib ] || [ $SECONDS -gt 90 ]; do sleep 0.05; done
        ls target/debug/deps; kill -- -$!; wait; }`)
        assert.deepEqual(stdout.match(/^lib\w+(?=-\w+\.rlib)/gm), ['libsecond'])
      },
    )
})
