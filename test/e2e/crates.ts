/** Helpers for the tests of Rust: a small workspace that uses each kind of input, and its comparison with cargo alone. */
import assert from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Workplace } from '../cli/mesh-process.ts'
import { lastBuild, shell, succeeds } from './compiles.ts'

export const manifest = (name: string, rest = '') =>
  `[package]\nname = "${name}"\nversion = "0.1.0"\nedition = "2021"\n${rest}\n`

/** A proc macro that expands to the debug form of an expression. */
export const macro = (name: string, expression: string) =>
  `#[proc_macro] pub fn ${name}(_: proc_macro::TokenStream) -> proc_macro::TokenStream {
    format!("{:?}", format!("{:?}", ${expression})).parse().unwrap()
  }\n`

/** Six compiles. `app` reaches `base` only through `middle`. */
export const WORKSPACE = {
  'Cargo.toml': manifest(
    'app',
    `[workspace]
    [features]
    loud = ["middle/loud"]
    [dependencies]
    middle = { path = "middle" }
    macros = { path = "macros" }
    generated = { path = "generated" }`,
  ),
  'src/main.rs': `fn main() {
      let unused = 1;
      println!("{} {} {} {} {}", middle::text(), generated::text(), macros::optional!(), macros::variable!(), macros::listing!());
    }
    #[test] fn has_text() { assert!(middle::text().len() > 0); }`,
  'assets/first': '',
  'macros/Cargo.toml': manifest('macros', '[lib]\nproc-macro = true'),
  'macros/src/lib.rs':
    macro('optional', 'std::fs::read_to_string("optional.txt").ok()') +
    macro('variable', 'std::env::var("OF_MACRO").ok()') +
    macro('listing', 'std::fs::read_dir("assets").unwrap().count()'),
  'middle/Cargo.toml': manifest(
    'middle',
    '[features]\nloud = []\n[dependencies]\nbase = { path = "../base" }',
  ),
  'middle/src/lib.rs':
    'pub fn text() -> String { format!("{} {}", base::text(), cfg!(feature = "loud")) }',
  'base/Cargo.toml': manifest('base'),
  'base/src/lib.rs': `mod outer { pub mod inner; }
    pub fn text() -> String { format!("{} {} {:?}", outer::inner::N, include_str!("../text.txt"), option_env!("OF_SOURCE")) }`,
  'base/src/outer/inner.rs': 'pub const N: u8 = 0;',
  'base/text.txt': 'text',
  'generated/Cargo.toml': manifest('generated'),
  'generated/native.s': '.section .note.GNU-stack\n.data\n.globl NATIVE\nNATIVE: .byte 0\n',
  'generated/input.txt': 'input',
  'generated/build.rs': `fn main() {
      let (out, input) = (std::env::var("OUT_DIR").unwrap(), std::fs::read_to_string("input.txt").unwrap());
      std::fs::write(format!("{out}/made.rs"), format!("const MADE: &str = {input:?};")).unwrap();
      let script = r#"as native.s -o "$OUT_DIR/n.o" && ar crsD "$OUT_DIR/libnative.a" "$OUT_DIR/n.o""#;
      assert!(std::process::Command::new("sh").args(["-c", script]).status().unwrap().success());
      println!("cargo:rustc-env=OF_SCRIPT={input}\\ncargo:rustc-link-search=native={out}\\ncargo:rustc-link-lib=static=native");
    }`,
  'generated/src/lib.rs': `include!(concat!(env!("OUT_DIR"), "/made.rs"));
    extern "C" { static NATIVE: u8; }
    pub fn text() -> String { format!("{MADE} {} {}", env!("OF_SCRIPT"), unsafe { NATIVE }) }`,
}

/** The digest and mode of each output, and the text of each dep-info file. */
const OUTPUTS = String.raw`find target -type f \( -path '*/deps/*' -o -name 'build_script_*' -o -path '*/build/*/*/out/*' \) -printf '%m %p\n' \
  \( -name '*.d' -exec cat {} + -o -exec sha256sum {} + \)`

export class Checkout {
  readonly place: Workplace
  readonly directory: string
  readonly env: Record<string, string>

  constructor(place: Workplace, directory: string, env: Record<string, string>) {
    this.place = place
    this.directory = directory
    this.env = { CARGO_INCREMENTAL: '0', CARGO_NET_OFFLINE: 'true', ...env }
  }

  write(files: Readonly<Record<string, string>>): this {
    for (const [name, text] of Object.entries(files)) {
      const path = join(this.directory, name)
      mkdirSync(dirname(path), { recursive: true })
      writeFileSync(path, text)
    }
    return this
  }

  /** Runs a command in the checkout, with the programs of `RUST_BIN` first in PATH. */
  run(command: string, how = succeeds) {
    return how(this.place, `cd '${this.directory}' && PATH=$RUST_BIN:$PATH && ${command}`, this.env)
  }

  /** Builds from nothing, and returns the statistics. */
  async build(command = 'cargo build') {
    await this.run(`rm -rf target && mesh with -- ${command}`)
    return lastBuild(this.place, this.env)
  }

  /** Asserts that cargo gives the same messages and files alone and with mesh, and returns the statistics. */
  async compare(command = 'cargo build', code = 0) {
    const outcomeOf = async (prefix: string) => {
      const said = await this.run(
        `rm -rf target && ${prefix} ${command} --message-format=json && ${OUTPUTS}`,
        shell,
      )
      assert.equal(said.code, code, said.stderr + said.stdout)
      return said.stdout.split('\n').toSorted()
    }
    const alone = await outcomeOf('')
    assert.deepEqual(await outcomeOf('mesh with --'), alone)
    return lastBuild(this.place, this.env)
  }
}
