/** What a crate or its macros use is in the key or prevents caching, and nothing private reaches a node. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import type { BuildReport } from '../../src/wire/jobs/build-report.ts'
import { lacks, NEWER_RUST } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, projectDirectory, shell } from './compiles.ts'
import { Checkout, macro, manifest, WORKSPACE } from './crates.ts'
import { openMesh } from './meshes.ts'

const skip = lacks('bash', 'cc', 'git', 'a newer Rust')
const MACROS = manifest('macros', '[lib]\nproc-macro = true')
const reasonsOf = ({ local }: BuildReport) =>
  local.map(({ reason }) => reason.replace(/-[\da-f]{16}/, '')).toSorted()
const dependingOn = (name: string, other: string, path = `../${other}`) =>
  manifest(name, `[dependencies]\n${other} = { path = "${path}" }`)
const callC = (name: string, words = '0') =>
  `unsafe { extern "C" { fn ${name}(first: usize, ...) -> i32; } ${name}(${words}) }`
/** A package with a macro for each expression, and an example that prints its value. */
const macrosWithExamples = (uses: Readonly<Record<string, string>>) => ({
  'Cargo.toml': MACROS,
  'src/lib.rs': Object.entries(uses)
    .map((one) => macro(...one))
    .join(''),
  ...Object.fromEntries(
    Object.keys(uses).map((name) => [
      `examples/${name}.rs`,
      `fn main() { print!("{}", macros::${name}!()) }`,
    ]),
  ),
})

test('rust: inputs', { skip }, async (t) => {
  await using mesh = await openMesh(t)
  const desk = mesh.desk(await mesh.start({ name: 'solo', role: 'root,store,worker', cpus: 2 }))
  await desk.untilReady('solo')
  using _ = withWarmProcess(desk)
  using top = projectDirectory()
  const open = (name: string, env = {}) =>
    new Checkout(desk, join(top.path, name), { RUST_BIN: join(NEWER_RUST, 'bin'), ...env })
  const isOnNode = async (text: string) =>
    (
      await shell(
        desk,
        `find ${mesh.directory}/solo -type f -size -2000k -exec grep -lF ${text} {} +`,
      )
    ).stdout !== ''

  await t.test('a private module is uploaded only if rustc reads it', async () => {
    const checkout = open('private').write({
      'Cargo.toml': manifest('private'),
      '.gitignore': 'target\nignored.rs\nlocal.rs\n',
      'src/main.rs':
        '#[cfg(any())] mod ignored; #[cfg(any())] mod closed; mod local; fn main() { local::f() }',
      'src/ignored.rs': '// UNREAD-MODULE-1',
      'src/closed.rs': '// UNREAD-MODULE-2',
      'src/local.rs': 'pub fn f() {} // READ-MODULE-3',
    })
    await checkout.run('git init -q; git add .; chmod 600 src/closed.rs')
    await checkout.run('mesh with -- cargo build --release')
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { remote: 1 })
    assert.deepEqual(
      [await isOnNode('READ-MODULE-3'), await isOnNode('UNREAD-MODULE')],
      [true, false],
    )
  })

  await t.test('calls of C that the key cannot cover prevent caching', async () => {
    const checkout = open('calls').write(
      macrosWithExamples({
        clock: callC('time'),
        raw: callC('syscall', '9999'),
        symbol: callC('dlsym', '0, c"time".as_ptr()'),
        library: callC('dlopen', 'c"libz.so.1".as_ptr() as usize, 1'),
        status: callC('stat', 'c"Cargo.toml".as_ptr() as usize, [0u64; 32].as_mut_ptr()'),
        pure: 'std::thread::spawn(|| std::collections::HashSet::from([std::hint::black_box(2f64).ln() as u8])).join().unwrap()',
      }),
    )
    assert.deepEqual(reasonsOf(await checkout.build('cargo check --examples')), [
      'it loads libmacros.so, which may use the times or permissions of files',
      'it reads the clock',
      'it uses dlopen, which cannot be traced',
      'it uses syscall, which cannot be traced',
      'it uses time, which cannot be traced',
    ])
  })

  await t.test('so does an unknown import, or a system call of its own', async () => {
    const [instruction, code] =
      process.arch === 'x64'
        ? ['syscall', '"syscall", inout("rax") 39 => _']
        : ['svc', '"svc 0", in("x8") 172']
    for (const [use, expression, printed] of [
      [
        'glob',
        callC('glob', 'c"*.txt".as_ptr() as usize, 0, 0usize, [0u64; 16].as_mut_ptr()'),
        '0',
      ],
      [`instruction ${instruction}`, `unsafe { std::arch::asm!(${code}, clobber_abi("C")) }`, '()'],
    ] as const) {
      const checkout = open('unknown').write({
        ...macrosWithExamples({ one: expression }),
        'a.txt': '',
      })
      const build = await checkout.build('cargo build --examples')
      assert.equal((await checkout.run('target/debug/examples/one')).stdout, printed)
      assert.deepEqual(reasonsOf(build), [
        `it loads libmacros.so, whose use of ${use} cannot be traced`,
      ])
    }
  })

  await t.test('optimized code may read files, but not their times', async () => {
    const checkout = open('optimized').write({
      ...macrosWithExamples({ text: 'helper::text()', time: 'helper::time()' }),
      'Cargo.toml': `${MACROS}[dependencies]\nhelper = { path = "helper" }\n[profile.dev.package.helper]\nopt-level = 3`,
      'helper/Cargo.toml': manifest('helper'),
      'helper/src/lib.rs': `use std::os::unix::fs::MetadataExt;
        pub fn text() -> String { std::fs::read_to_string("Cargo.toml").unwrap() }
        pub fn time() -> i64 { std::fs::metadata("Cargo.toml").unwrap().mtime() }`,
    })
    await checkout.run('touch -d @1234567 Cargo.toml')
    const build = await checkout.build('cargo build --examples')
    assert.equal((await checkout.run('target/debug/examples/time')).stdout, '1234567')
    assert.deepEqual(outcomesOf(build), { remote: 3, local: 1 })
  })

  await t.test("a macro's shared library is in the key, and its imports count", async () => {
    const checkout = open('shared').write(macrosWithExamples({ one: callC('own') }))
    checkout.env['RUSTFLAGS'] =
      `-L${checkout.directory} -lown -Clink-arg=-Wl,-rpath,${checkout.directory}`
    checkout.write({
      'examples/one.rs': 'const _: () = assert!(macros::one!().len() == 1); fn main() {}',
    })
    const check = async (value: string) => {
      await checkout.run(
        `echo 'int own(void) { return ${value}; }' | cc -include unistd.h -shared -fPIC -xc - -o libown.so`,
      )
      const { code } = await checkout.run(
        'rm -rf target; mesh with -- cargo check --examples',
        shell,
      )
      return [code, reasonsOf(await lastBuild(desk))]
    }
    assert.deepEqual(await check('1'), [0, []])
    assert.deepEqual(await check('22'), [101, []])
    assert.deepEqual(await check('!getpgrp()'), [
      0,
      ['it loads libown.so, whose use of getpgrp cannot be traced'],
    ])
  })

  await t.test('only what a compile asks for is uploaded', async () => {
    const checkout = open('guess', { UNUSED: 'PRIVATE-variable' }).write({
      ...macrosWithExamples({
        one: '(std::fs::read_dir("listed").unwrap().filter(|one| one.as_ref().unwrap().path().is_file()).count(), std::path::Path::new("tested.txt").exists())',
      }),
      'examples/one.rs': `#[doc = "named.txt"] fn main() { print!("{} {}", macros::one!(), include_str!("../used.txt")) }
        #[cfg(any())] const A: [&str; 2] = [include_str!("../disabled.txt"), env!("UNUSED")];`,
      'used.txt': 'ASKED-FOR',
      ...Object.fromEntries(
        ['named.txt', 'disabled.txt', 'tested.txt', 'listed/a', 'listed/below/b'].map((name) => [
          name,
          `PRIVATE-${name}`,
        ]),
      ),
    })
    assert.deepEqual((await checkout.build('cargo build --examples')).local, [])
    assert.equal((await checkout.run('target/debug/examples/one')).stdout, '(1, true) ASKED-FOR')
    const later = { 'examples/one.rs': 'fn main() {}', 'used.txt': 'PRIVATE-later' }
    await checkout.write(later).build('cargo build --examples')
    await open('namesake')
      .write({ ...macrosWithExamples({}), ...later })
      .build('cargo build --examples')
    assert.deepEqual([await isOnNode('ASKED-FOR'), await isOnNode('PRIVATE-')], [true, false])
  })

  await t.test('what is made from a secret stays here, also in later builds', async () => {
    // The value is too short for the search of contents.
    const checkout = open('taint', { API_TOKEN: 'TAINT-1' }).write({
      'Cargo.toml': dependingOn('top', 'middle', 'middle'),
      'src/lib.rs': 'pub const A: &str = middle::A;',
      'middle/Cargo.toml': dependingOn('middle', 'base'),
      'middle/src/lib.rs': 'pub const A: &str = base::A;',
      'base/Cargo.toml': dependingOn('base', 'macros'),
      'macros/Cargo.toml': MACROS,
      'macros/src/lib.rs': macro('token', 'std::env::var("API_TOKEN").unwrap()'),
      '.key': 'TAINT-2',
    })
    for (const [value, first] of [
      ['env!("API_TOKEN")', 'mesh with --'],
      ['include_str!("../../.key")', ''],
      ['macros::token!()', 'mesh with --'],
    ]) {
      checkout.write({ 'base/src/lib.rs': `pub const A: &str = ${value};` })
      await checkout.run(`${first} cargo build && touch src/lib.rs && mesh cc --clear`)
      await checkout.run('MESH_WARM=0 mesh with -- cargo build')
      assert.match(
        reasonsOf(await lastBuild(desk)).join(),
        /^it reads lib\w+\.rmeta, which may be a secret$/,
        value,
      )
    }
    await checkout
      .write({ 'base/src/lib.rs': 'pub const A: &str = "";' })
      .run('mesh with -- cargo build')
    assert.deepEqual([(await lastBuild(desk)).local, await isOnNode('TAINT-')], [[], false])
  })

  await t.test("cargo's new build directory, and metadata that is not embedded", async () => {
    const chain = Array.from({ length: 10 }, (_none, n) => ({
      [`c${n}/Cargo.toml`]: dependingOn(`c${n}`, n === 0 ? 'generated' : `c${n - 1}`),
      [`c${n}/src/lib.rs`]: `pub use ${n === 0 ? 'generated' : `c${n - 1}`}::text;`,
    }))
    const checkout = open('layout', { RUSTC_BOOTSTRAP: '1' }).write({
      ...WORKSPACE,
      'Cargo.toml': dependingOn('app', 'c9', 'c9'),
      'src/main.rs': 'mod inline { #[path = "../other.rs"] mod named; } fn main() { c9::text(); }',
      'src/inline/empty': '',
      'src/other.rs': '',
    })
    for (const files of chain) checkout.write(files)
    const build = await checkout.compare('cargo build -Zbuild-dir-new-layout -Zno-embed-metadata')
    assert.deepEqual([outcomesOf(build), build.local], [{ remote: 13 }, []])
  })
})
