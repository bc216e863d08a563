/** ripgrep, and a program with serde's derive macros and C code, on a worker that has neither Rust nor a linker. Needs root. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { outcomesOf, projectDirectory } from '../e2e/compiles.ts'
import { Checkout, manifest } from '../e2e/crates.ts'
import { openMesh } from '../e2e/meshes.ts'
import { lacks, NEWER_RUST } from '../support/needs.ts'
import { checkOutRipgrep, useDebianCrates } from '../support/rust-projects.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { WITHOUT_COMPILER } from '../support/without-compiler.ts'

const skip = lacks('bash', 'cc', 'unshare', 'a newer Rust', 'Rust projects')
const SERDE = {
  'Cargo.toml': manifest(
    'point',
    `[dependencies]
    serde = { version = "1", features = ["derive"] }
    serde_json = "1"
    [build-dependencies]
    cc = "1"`,
  ),
  'build.rs': 'fn main() { cc::Build::new().debug(false).file("seven.c").compile("seven") }',
  'seven.c': 'int seven(void) { return 7; }\n',
  'src/main.rs': `#[derive(serde::Serialize)] struct Point { x: i32 }
    extern "C" { fn seven() -> i32; }
    fn text() -> String { serde_json::to_string(&Point { x: unsafe { seven() } }).unwrap() }
    fn main() { print!("{}", text()) }
    #[test] fn is_json() { assert_eq!(text(), r#"{"x":7}"#) }`,
}

test(
  'rust: real projects give the files of cargo alone, and pass their tests',
  { skip },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const within = [
      ...WITHOUT_COMPILER,
      'sh',
      '-c',
      'mount -t tmpfs none "$0" && exec "$@"',
      NEWER_RUST,
    ]
    await mesh.start({
      name: 'w1',
      role: 'worker',
      parents: [root],
      listen: 'none',
      cpus: 2,
      within,
    })
    const desk = mesh.desk(await mesh.start({ name: 'dev', role: 'client', parents: [root] }))
    await desk.untilReady('w1')
    using _ = withWarmProcess(desk)
    using top = projectDirectory()
    const open = (name: string) =>
      new Checkout(desk, join(top.path, name), { RUST_BIN: join(NEWER_RUST, 'bin') })
    const [serde, ripgrep] = [open('point').write(SERDE), open('ripgrep')]
    useDebianCrates(serde.directory)
    checkOutRipgrep(ripgrep.directory)
    for (const [checkout, profile] of [
      [serde, 'dev'],
      [ripgrep, 'release'],
    ] as const) {
      for (const command of ['clippy', 'build']) {
        const build = await checkout.compare(`cargo ${command} --profile ${profile}`)
        console.log(checkout.directory, command, outcomesOf(build))
        assert.deepEqual(build.local, [])
      }
      const { stdout } = await checkout.run(`mesh with -- cargo test --profile ${profile}`)
      assert.match(stdout, /^test result: ok\. [1-9]/m)
      console.log(stdout.match(/^test result.*/gm))
    }
  },
)

const POPULAR = {
  'Cargo.toml': manifest(
    'popular',
    `[dependencies]
    serde = { version = "1", features = ["derive"] }
    serde_json = "1"
    tokio = { version = "1", features = ["macros", "rt"] }
    clap = { version = "4", features = ["derive"] }`,
  ),
  'src/main.rs': `use clap::Parser;
    #[derive(Parser, serde::Serialize)] #[command(version)] struct Options { #[arg(long)] count: u8 }
    #[tokio::main(flavor = "current_thread")]
    async fn main() { print!("{}", serde_json::to_string(&Options::parse()).unwrap()) }`,
}

for (const [name, RUST_BIN, vendor, options] of [
  [
    'newer',
    join(NEWER_RUST, 'bin'),
    'vendor',
    ['', '--release', '-Zbuild-dir-new-layout -Zno-embed-metadata'],
  ],
  ["Debian's", '/usr/bin', 'vendor-1.63', ['', '--release']],
] as const)
  test(
    `rust: serde, tokio and clap are distributed and cached with ${name} cargo`,
    { skip: skip || lacks('/usr/bin/cargo') },
    async (t) => {
      await using mesh = await openMesh(t)
      const desk = mesh.desk(await mesh.start({ name: 'solo', role: 'root,store,worker', cpus: 2 }))
      await desk.untilReady('solo')
      using _ = withWarmProcess(desk)
      using top = projectDirectory()
      useDebianCrates(top.path, vendor)
      for (const option of options) {
        const env = { RUST_BIN, ...(option.includes('-Z') && { RUSTC_BOOTSTRAP: '1' }) }
        const checkout = new Checkout(desk, top.path, env).write(POPULAR)
        const first = await checkout.compare(`cargo build ${option}`)
        const second = await checkout.build(`cargo build ${option}`)
        console.log(name, option, outcomesOf(first), outcomesOf(second))
        assert.deepEqual([first.local, Object.keys(outcomesOf(second))], [[], ['localHit']])
        assert.equal((await checkout.run('target/*/popular --count 7')).stdout, '{"count":7}')
      }
    },
  )
