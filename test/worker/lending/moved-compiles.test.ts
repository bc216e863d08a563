/** Real compiles of gcc and clang run on a lender, or stay, and the builder sees what it sees without mesh. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { fieldIn } from '../../../src/proc/proc-fields.ts'
import { readShortFile } from '../../../src/proc/process-stat.ts'
import type { StayReason } from '../../../src/wire/jobs/lending.ts'
import type { BuildProcess } from '../../../src/worker/throttle/process-table.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { lacks, NEWER_COMPILERS } from '../../support/needs.ts'
import { NEWER_AT, source, TwoWorkers } from './two-workers.ts'

const A = source('a')
const WARNS = source('a', 'int unused() { int never; return 0; }')
const WRAPPER = `printf '%s\\n' '#!/bin/bash' 'name=$(echo $CXX)' 'exec $name "$@"' >wrapper; chmod +x wrapper`

const hasWritten = ({ stat }: BuildProcess): boolean =>
  fieldIn(readShortFile(`/proc/${stat.pid}/io`), 'syscw') !== '0'

type Fate = StayReason | 'moved'
/** The possible fates of clang are given if they differ. */
const CASES: Record<string, readonly [script: string, fate: Fate, ...ofClang: Fate[]]> = {
  'a plain compile': [`${A}; $CXX -O2 -g -c a.cc`, 'moved'],
  '-pipe, dependencies and a umask': [
    `${A}; umask 027; $CXX -pipe -MD -c a.cc -o /build/out/a.o`,
    'moved',
  ],
  'split DWARF and coverage, which deletes old counts': [
    `${A}; echo old >a.gcda; $CXX -g -gsplit-dwarf --coverage -frandom-seed=1 -c a.cc`,
    'moved',
  ],
  'assembly over an old file, and the time of a source': [
    `${source('a', 'const char *at = __TIMESTAMP__;')}; seq 99999 >a.s; $CXX -S a.cc`,
    'moved',
  ],
  'links, odd names and one header under two names': [
    `mkdir -p $'d\\xe4 r/x'; ln -s $'d\\xe4 r/x' link; printf '#pragma once\\nint once;\\n' >one.h; ln one.h link/../two.h
    ${source('a', '#include "one.h"\n#include "link/../two.h"\nasm(".incbin \\"one.h\\"");')}; $CXX -g -c a.cc`,
    'moved',
  ],
  'a warning, between other output in one file': [
    `${WARNS}; { echo before >&2; $CXX -Wall -c a.cc; echo after >&2; } 2>log; cat log`,
    'moved',
  ],
  'a warning below a wrapper script': [
    `${WARNS}; ${WRAPPER}; ./wrapper -Wall -c a.cc`,
    'moved',
    'under-way',
  ],
  'a response file below a wrapper script': [
    `${A}; ${WRAPPER}; echo -c a.cc >rsp; ./wrapper @rsp`,
    'moved',
  ],
  // clang's driver stays. If a scan misses it, each of the two compilers that it starts moves.
  'two sources': [`${A}; ${source('b')}; $CXX -c a.cc b.cc`, 'moved', 'unsupported', 'moved'],
  'an early warning': [`${A}; $CXX -DX=1 -DX=2 -c a.cc`, 'under-way'],
  'an error': [`${source('a', 'int wrong = ;')}; $CXX -c a.cc`, 'failed'],
  'a source on standard input': [`${A}; $CXX -x c++ -c - -o a.o <a.cc`, 'failed'],
  'standard output': [`${A}; $CXX -S a.cc -o - | cksum`, 'unsupported'],
  '-march=native': [`${A}; $CXX -march=native -c a.cc`, 'native'],
  '-march=native in a response file': [
    `${A}; echo '-march="native"' >rsp; $CXX @rsp -c a.cc`,
    'native',
  ],
  'an output that is a link': [
    `${A}; echo old >real.s; ln -s real.s a.s; $CXX -S a.cc`,
    'unsupported',
  ],
  'a link with a very long target': [
    `mkdir d; echo 'int x;' >d/h.h; ln -s ".$(printf '/%.0s' {1..3000})d" l; ${source('a', '#include "l/h.h"')}; $CXX -c a.cc`,
    'moved',
  ],
  'a limit of memory': [`${A}; ulimit -v 8000000; $CXX -c a.cc`, 'unsupported'],
  'a file that the build may not read': [
    `${source('a', '#include "closed.h"')}; echo 'int x;' >closed.h; chmod 0 closed.h; $CXX -c a.cc; rm closed.h`,
    'unsupported',
  ],
  'a directory that the build may not write': [
    `${A}; mkdir closed; chmod 555 closed; $CXX -c a.cc -o closed/a.o 2>/dev/null`,
    'unsupported',
  ],
}

const ALL = Object.keys(CASES)
/** These show that a compiler's calls are known, and that its driver tidies up. */
const BASIC = ALL.filter((name) => /^(?:-pipe|split DWARF|a warning, )/.test(name))
const OF_CLANG = ALL.filter(
  (name) => CASES[name]?.[2] !== undefined || /input|native in|is a link/.test(name),
)

const COMPILERS = [
  { compiler: 'g++', needs: 'g++', cases: ALL },
  { compiler: 'clang++', needs: 'clang', cases: [...BASIC, ...OF_CLANG] },
  { compiler: `${NEWER_AT}/bin/g++`, needs: 'newer compilers', cases: BASIC },
  { compiler: `${NEWER_AT}/bin/clang++`, needs: 'newer compilers', cases: BASIC.slice(1) },
] as const

for (const { compiler, needs, cases } of COMPILERS)
  test(
    `moved compiles: ${compiler} @tools`,
    { skip: lacks(needs) || lacksSandbox() },
    async (t) => {
      await using workers = await TwoWorkers.open()
      const isNewer = compiler.startsWith('/')
      const more = {
        env: { PATH: '/usr/bin:/bin', CXX: compiler },
        inputs: isNewer
          ? [{ path: NEWER_AT, source: { kind: 'dir', hostPath: NEWER_COMPILERS } } as const]
          : [],
      }
      for (const name of cases)
        await t.test(name, async () => {
          const [script = '', ofGcc, ...ofClang] = CASES[name] ?? []
          const fates = compiler.includes('clang') && ofClang.length > 0 ? ofClang : [ofGcc]
          const hooks = name === 'an early warning' ? { isDue: hasWritten } : {}
          const { seen, movedCount, report } = await workers.lent(script, hooks, more)
          assert(
            fates.some((fate) =>
              fate === 'moved' ? movedCount > 0 : `${fate}` in (report?.stayed ?? {}),
            ),
            `${JSON.stringify(report)}\n${seen}`,
          )
          assert.equal(seen, await workers.plain(script, more))
        })
    },
  )
