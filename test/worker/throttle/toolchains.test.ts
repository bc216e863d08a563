/** Real compilers and linkers give the same outputs whether they are paused or not. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lacksSandbox } from '../../support/namespaces.ts'
import { lacks, type Need } from '../../support/needs.ts'
import { Builds } from '../builds.ts'

const NAMES = 'a b c d'

/** Each compile takes about half a second, and each link with LTO about as long. */
const SOURCES = `for name in ${NAMES}; do
  i=0; while [ $i -lt 150 ]; do
    echo "int $name$i(int x) { int s = $i; for (int k = 0; k < x; k++) s = s * 31 + (k ^ x) / (1 + k % 7); return s; }"
    i=$((i + 1))
  done > $name.c
done`

const withC = (compile: string, link: string): string => `${SOURCES}
  printf 'all: $(NAMES:=.so)\\n%%.o: %%.c\\n\\t${compile} -O2 -fPIC -c $<\\n%%.so: %%.o\\n\\t${link} -O2 -shared -o $@ $<\\n' > Makefile
  make -s -j4 NAMES='${NAMES}' && sha256sum *.so`

const CARGO = `printf '[workspace]\\nmembers = ["a", "b", "c", "d"]\\n' > Cargo.toml
for name in ${NAMES}; do
  mkdir -p $name/src
  printf '[package]\\nname = "%s"\\nversion = "1.0.0"\\nedition = "2021"\\n' $name > $name/Cargo.toml
  echo 'use std::collections::*; fn main() { let m: BTreeMap<_, _> = std::env::vars().collect(); let h: HashMap<_, _> = m.iter().collect(); println!("{h:?}"); }' > $name/src/main.rs
done
CARGO_HOME=$HOME cargo build -q --offline --release -j4 && cd target/release && sha256sum ${NAMES}`

const CASES: Record<string, { needs: Need[]; script: string }> = {
  'gcc with -pipe and gold': {
    needs: ['gcc', 'ld.gold'],
    script: withC('gcc -pipe', 'gcc -fuse-ld=gold'),
  },
  'gcc with parallel LTO': {
    needs: ['gcc', 'make'],
    script: withC(
      'gcc -flto -frandom-seed=1',
      'gcc -flto=3 -flto-partition=balanced --param lto-min-partition=2000 -frandom-seed=1',
    ),
  },
  'clang with ThinLTO and lld': {
    needs: ['clang-22', 'ld.lld-22'],
    script: withC('clang-22 -flto=thin', 'clang-22 -flto=thin -fuse-ld=lld-22'),
  },
  cargo: { needs: ['/usr/bin/cargo'], script: CARGO },
}

for (const [name, { needs, script: commands }] of Object.entries(CASES))
  test(
    `toolchains: ${name} gives the same outputs with paused compilers`,
    { skip: lacks('cc', ...needs) || lacksSandbox() },
    async () => {
      await using builds = await Builds.open()
      // The jobserver would keep the tools to one job.
      const script = `unset MAKEFLAGS CARGO_MAKEFLAGS; ${commands}`
      const alone = await builds.output(script, { jobs: 1 })
      builds.executor.throttle.setCapacity({ cpus: 1, memoryBytes: 2 ** 33 })
      const { outcome, stdout, stderr } = await builds.run(script, { jobs: 1 })
      assert.deepEqual([outcome.end, stdout, stderr], [{ kind: 'exited', code: 0 }, alone, ''])
      assert.equal(alone.split('\n').length, 5)
      assert((outcome.parallel?.cpuWaitMs ?? 0) > 0, 'a compiler was paused')
    },
  )
