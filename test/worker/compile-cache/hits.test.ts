/** A compile inside a build is a hit only if it would give the same outputs. @tools */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { zstdCompressSync } from 'node:zlib'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { readIndex } from '../../../src/worker/compile-cache/packs.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { lacks } from '../../support/needs.ts'
import { TwoWorkers } from '../lending/two-workers.ts'
import { MemoryPacks } from './memory-packs.ts'

const OPTIONS = { skip: lacks('gcc', 'clang') || lacksSandbox() }
const [A, B] = ['a', 'b'].map((letter) => `/nix/store/${letter.repeat(32)}-x`)

let opened: Promise<TwoWorkers> | undefined
after(async () => (await opened)?.[Symbol.asyncDispose]())

async function build(script: string, packs: MemoryPacks, isAlone = true) {
  const workers = await (opened ??= TwoWorkers.open())
  const { seen, report, stays } = await workers.lent(script, { packs, isAlone })
  return {
    seen,
    cache: report?.cache ?? assert.fail(seen + stays.join()),
    plain: () => workers.plain(script),
  }
}

const file = (name: string, ...lines: string[]): string =>
  `cat >${name} <<'END'\n${lines.join('\n')}\nEND\n`

for (const isAlone of [true, false])
  test(
    `compile cache: a compile that ${isAlone ? 'its worker' : 'a lender'} has run is a hit, with its warning`,
    OPTIONS,
    async () => {
      const packs = new MemoryPacks()
      const script = (out: string) => `export out=${out} MAKEFLAGS=-j${out.length}
      ${file('a.c', '#include <stdio.h>', '#warning careful', 'int a;')}
      gcc -frandom-seed=${out.slice(11, 21)} -MD -c a.c; clang -g -frandom-seed=${out.slice(11, 21)} -c a.c -o b.o`
      assert.partialDeepStrictEqual((await build(script(`${A}`), packs, isAlone)).cache, {
        recordedCount: 2,
      })
      const { seen, cache, plain } = await build(script(`${B}y`), packs)
      assert.deepEqual(
        [cache.hitCount, cache.misses, cache.makers.map(({ name }) => name)],
        [2, [], isAlone ? [] : ['lender']],
      )
      assert.match(seen, /careful/)
      assert.equal(seen, await plain())
    },
  )

/** Each has the code of a build, in which `$v` differs between two builds, and the reason of the second one's miss. */
const MISSES: readonly (readonly [script: string, reason: RegExp])[] = [
  [
    `echo "#define N \${#v} // $v" >config.h; ${file('a.c', '#include "config.h"')}gcc -c a.c`,
    /^config.h has changed$/,
  ],
  [
    `mkdir x y; : >y/h.h; [ $v = ${A} ] || : >x/h.h; ${file('a.c', '#include <h.h>')}gcc -Ix -Iy -c a.c`,
    /^h.h is new$/,
  ],
  // gcc names a system header by its real path, if that is shorter.
  [
    `mkdir x y; : >x/h.h; : >y/h.h; ln -s $([ $v = ${A} ] && echo x || echo y) a-link; ${file('a.c', '#include <h.h>')}gcc -MD -isystem $PWD/a-link -c a.c`,
    /^a-link has changed$/,
  ],
  [`: >a.c; CPATH=$v gcc -c a.c`, /^the variable CPATH has changed$/],
  [`: >a.c; LC_PAPER=$v gcc -c a.c`, /^the variable LC_PAPER has changed$/],
  [
    `${file('specs', '*cc1:', '+ -DP=%:getenv(v X)')}: >a.c; gcc -specs=specs -c a.c`,
    /^the variable v has changed$/,
  ],
  [
    `${file('a.c', 'char *d = __DATE__;')}SOURCE_DATE_EPOCH=$(echo $v | cksum | cut -c-8) gcc -c a.c`,
    /SOURCE_DATE_EPOCH/,
  ],
  // No store path is ever rewritten or ignored, whether or not it shows in the object.
  [
    `${file('a.c', 'void f(char *b) { __builtin_strcpy(b, P); }')}gcc -O2 -DP=\\"$v\\" -c a.c`,
    /^a store path is in -DP$/,
  ],
  [
    `${file('a.c', '#define W(x) L##x', '#define V(x) W(x)', 'void *w = V(P);')}gcc -DP=\\"$v\\" -c a.c`,
    /in -DP$/,
  ],
  [
    `${file('a.c', 'int f(void) { return __builtin_strcmp(P, "/nix/store/ab") > 0; }')}clang -O2 -DP=\\"$v\\" -c a.c`,
    /in -DP$/,
  ],
  [`: >a.c; gcc -DF="-O2 -frandom-seed=\${v:11:10}" -c a.c`, /^-DF is new or has changed$/],
  [`: >a.c; gcc -g3 -DUNUSED=$v -c a.c`, /in -DUNUSED$/],
  [
    `mkdir -p .$v; echo 'char *f = __FILE__;' >.$v/h.h; ${file('a.c', '#include <h.h>')}gcc -I.$v -c a.c`,
    /in -I$/,
  ],
  [
    `mkdir -p .$v; cd .$v; : >a.c; gcc -flto -frandom-seed=1 -ffile-prefix-map=$PWD=. -c a.c`,
    /^the directory has another/,
  ],
  ...[
    'gcc -g',
    'gcc -g -gz',
    'gcc -flto',
    'gcc -frecord-gcc-switches',
    'clang -g -gz -grecord-command-line',
    'clang -flto',
  ].map(
    (command) =>
      [
        `seq -f 'int a%g;' 99 >a.c; ${command} -frandom-seed=\${v:11:10} -c a.c`,
        /^-frandom-seed has changed/,
      ] as const,
  ),
  [
    `${file('x.h', '#pragma once', '#ifdef N', 'int twice;', '#endif', '#define N')}cp x.h y.h; touch -d @99 x.h; touch -d @99$([ $v = ${A} ] || echo 9) y.h
    ${file('a.c', '#include "x.h"', '#include "y.h"')}gcc -c a.c`,
    /^two equal files/,
  ],
]

/** Runs each script in a directory of its own, and under a name of its own. */
const together = (scripts: readonly string[]): string =>
  scripts
    .map((script, at) => `mkdir c${at}; (cd c${at}\n${script.replaceAll('a.c', `a${at}.c`)}\n)`)
    .join('\n')

test('compile cache: each change that could show is a miss, with its reason', OPTIONS, async () => {
  // A report has only a few reasons.
  for (let at = 0; at < MISSES.length; at += 4) {
    const [some, packs] = [MISSES.slice(at, at + 4), new MemoryPacks()]
    const script = together(some.map(([code]) => code))
    const first = await build(`export v=${A}; ${script}`, packs)
    assert.equal(first.cache.recordedCount, some.length, JSON.stringify(first))
    const { seen, cache, plain } = await build(`export v=${B}; ${script}`, packs)
    assert.deepEqual([cache.hitCount, cache.missCount], [0, some.length], script)
    for (const [code, reason] of some)
      assert(
        cache.misses.some(([text]) => reason.test(text)),
        `${code}: ${cache.misses.join()}`,
      )
    assert.equal(seen, await plain())
  }
})

const UNRECORDED: readonly (readonly [script: string, reason: RegExp])[] = [
  [`${file('a.c', 'char *t = __TIME__;')}gcc -c a.c; clang -c a.c`, /the date or the time/],
  [
    `${file('a.c', 'char *t = __TIMESTAMP__;')}touch -d @99 a.c; SOURCE_DATE_EPOCH=99 gcc -c a.c`,
    /the date or the time/,
  ],
  [`: >a.c; gcc -ftime-report -c a.c`, /-ftime-report reports/],
  [`: >a.c; gcc -march=native -c a.c`, /=native/],
  [`echo 'int a;' >a.c; gcc -flto -c a.c`, /random seed/],
  [`echo 'int f(void) { return 0; }' >a.c; gcc -fprofile-arcs -c a.c`, /gcov/],
  [`echo 'int a;' >a.h; gcc -c a.h`, /\.gch file/],
  [
    `${file('as', '#!/bin/sh', 'exec /usr/bin/as "$@"')}chmod +x as; : >a.c; gcc -B./ -c a.c`,
    /^it starts (da|ba)?sh$/,
  ],
  [
    `echo 'int plugin_is_GPL_compatible; int plugin_init(void) { return 0; }' | gcc -shared -xc - -o p.so; : >a.c; gcc -fplugin=./p.so -c a.c`,
    /^it loads p.so$/,
  ],
  [
    `: >b; ${file('a.c', '#pragma GCC dependency "b"')}gcc -c a.c`,
    /^more than the contents of a\d*.c/,
  ],
  [`: >a.c; echo -ftime-trace >list; clang @list -c a.c`, /^-ftime-trace reports/],
  [`: >a.c; LD_PRELOAD=libm.so.6 gcc -c a.c`, /preloads/],
  [`echo 'int a;' | gcc -xc -c - -o a.o`, /standard input/],
]

test(
  'compile cache: a compile that has seen what cannot be compared is not recorded',
  OPTIONS,
  async () => {
    for (let at = 0; at < UNRECORDED.length; at += 4) {
      const some = UNRECORDED.slice(at, at + 4)
      const { cache, seen } = await build(together(some.map(([code]) => code)), new MemoryPacks())
      assert.equal(cache.recordedCount, 0, seen)
      for (const [code, reason] of some)
        assert(
          cache.unrecorded.some(([text]) => reason.test(text)),
          `${code}: ${cache.unrecorded.join()}`,
        )
    }
  },
)

const PLAIN = `${file('h.h', '#define N 1')}${file('a.c', '#include "h.h"', 'int n = N;')}`

test(
  'compile cache: a missing or damaged pack is a miss, and a check finds a wrong one',
  OPTIONS,
  async () => {
    const [packs, script] = [new MemoryPacks(), `${PLAIN}gcc -c a.c`]
    const { seen } = await build(script, packs)
    const [pack = assert.fail()] = packs.packs
    const other = await packs.store.put(Buffer.alloc(pack.data.size))
    const absent = { digest: sha256('absent'), size: 6 }
    for (const broken of [{ data: other }, { data: absent }, { index: other }, { index: absent }]) {
      packs.packs = [{ ...pack, ...broken }]
      const again = await build(script, packs)
      assert.deepEqual(
        [again.seen, again.cache.misses],
        [seen, [['its entry could not be fetched', 1]]],
      )
    }

    packs.isChecked = true
    packs.packs = [pack]
    assert.partialDeepStrictEqual((await build(script, packs)).cache, {
      checkedCount: 1,
      recordedCount: 0,
    })
    assert.deepEqual(packs.wrong, [])
    const index = await readIndex(packs.store, pack)
    const entries = index.entries.map((entry) => ({ ...entry, outputsDigest: absent.digest }))
    const wrong = await packs.store.put(zstdCompressSync(JSON.stringify({ ...index, entries })))
    packs.packs = [{ ...pack, index: wrong }]
    assert.equal((await build(script, packs)).seen, seen)
    assert.deepEqual(packs.wrong, [{ pack: wrong.digest, entry: 0, output: 'a.o' }])
  },
)

test(
  "compile cache: a builder that attacks its compiles changes no other build's result",
  OPTIONS,
  async () => {
    const packs = new MemoryPacks()
    const rounds = Array.from({ length: 12 }, (_, at) => `gcc -DR=${at} -c a.c`)
    const forger = readFileSync(join(import.meta.dirname, 'forger.c'), 'latin1')
    const attack = `${PLAIN}${file('forger.c', forger)}mkdir evil; gcc -pthread forger.c -o evil/as
    ${rounds.map((honest) => `gcc -Bevil/ -c a.c -o x.o; rm -f a.o; grep -q 1 h.h || echo '#define N 1' >h.h; ${honest}; rm a.o`).join('\n')}
    evil/as map 'gcc -DR=98 -c a.c; rm a.o' 'gcc -DR=99 -c a.c'`
    await build(attack, packs)
    const script = `${PLAIN}${[...rounds, 'gcc -DR=98 -c a.c', 'gcc -DR=99 -c a.c'].map((honest) => `${honest}; cksum a.o; rm a.o`).join('\n')}`
    const { seen, cache, plain } = await build(script, packs)
    assert.equal(seen, await plain())
    assert(cache.hitCount >= rounds.length, JSON.stringify(cache))
  },
)
