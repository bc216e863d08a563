/** Files change and lenders fail while compiles are away, and no object is stale. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { ifAccessible } from '../../../src/io/fs/if-accessible.ts'
import { statOf } from '../../../src/proc/process-stat.ts'
import { killProcess } from '../../../src/proc/signal-processes.ts'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { liveStatOf, readShortFile } from '../../../src/proc/process-stat.ts'
import { descendantsOf } from '../../../src/proc/process-tree.ts'
import { Dice } from '../../sim/dice.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { lacks } from '../../support/needs.ts'
import { FIRST_SEED } from '../../support/sample.ts'
import { read, source, TwoWorkers } from './two-workers.ts'

const OPTIONS = { skip: lacks('g++') || lacksSandbox() }
const SEED = FIRST_SEED + 1

/** Each gives one of the three macros the value `$N`. They keep sizes and times, which a check must not rely on. */
const CHANGES = [
  'h=$(ls first/v.h last/v.h 2>/dev/null | head -1); echo "#define V \\"$N\\"" >$h; touch -d @1000 $h',
  'mkdir -p first; rm -f first/v.h; echo "#define V \\"$N\\"" >first/v.h',
  'rm -rf first; echo "#define V \\"$N\\"" >last/v.h',
  'rm -rf first; mkdir d$N; echo "#define V \\"$N\\"" >d$N/v.h; ln -s d$N first',
  'echo "#define G \\"$N\\"" >last/generated.h',
  'rm -f last/generated.h',
  'cp -p p$((N % 2)).gch last/p.h.gch',
]
const FLAGS = ['-pipe', '-g -gsplit-dwarf', '--coverage', '-MD']
const USES = `#include "v.h"
#if __has_include("generated.h")
#include "generated.h"
#else
#define G "none"
#endif
const char *values = "VALUES " V " " G " " P;`

test(
  `lending: headers change, hide others and appear meanwhile, seed ${SEED} @tools`,
  OPTIONS,
  async () => {
    await using workers = await TwoWorkers.open()
    const dice = new Dice(SEED)
    const rounds = [...CHANGES, ...CHANGES]
      .map((change) => ({
        change,
        rank: dice.fraction(),
        flags: FLAGS.filter(() => dice.chance(0.5)),
      }))
      .toSorted((a, b) => a.rank - b.rank)
    const script = `: >.round; mkdir last; echo '#define V "00"' >last/v.h; ${source('a', USES)}
    for n in 0 1; do echo "#define P \\"$n\\"" >p.h; g++ -g -x c++-header p.h -o p$n.gch; done
    rm p.h; cp p0.gch last/p.h.gch
    ${rounds.map(({ flags }, at) => `echo ${at} >.round; g++ -Ifirst -Ilast -include p.h ${flags.join(' ')} -c a.cc -o ${at}.o || exit`).join('\n')}`
    const changed = new Set<number>()
    const checked: string[] = []
    const expected: string[] = []
    const run = (work: string, code: string, N = 0): string =>
      execFileSync('bash', ['-ec', `umask 0; ${code}`], {
        cwd: work,
        env: { ...process.env, N: `${N}` },
      }).toString()
    const { seen } = await workers.lent(script, {
      beforeCheck(work) {
        const at = Number(read(work, '.round') || Number.NaN)
        if (!changed.has(at)) run(work, rounds[at]?.change ?? ':', 10 + at)
        changed.add(at)
      },
      beforeExit(work) {
        const at = read(work, '.round').trim()
        if (at === '') return
        checked.push(/VALUES [ \w]+/.exec(read(work, `${at}.o`))?.[0] ?? 'nothing')
        expected.push(
          run(
            work,
            `v=$(cat first/v.h last/v.h 2>/dev/null | head -1 | cut -d'"' -f2); g=$(cut -d'"' -f2 last/generated.h 2>/dev/null || echo none)
          printf 'VALUES %s %s %s' $v $g $(cmp -s p0.gch last/p.h.gch; echo $?)`,
          ),
        )
      },
    })
    assert.match(seen, /^status 0$/m)
    assert(checked.length >= CHANGES.length, checked.join('\n'))
    assert.deepEqual(checked, expected)
    assert(new Set(checked).size > 2, checked.join('\n'))
  },
)

/** Passes the lender's frames on until it has sent a large one, which is a part of an object. */
const failing =
  (fail: (channel: FrameChannel) => void) =>
  (channel: FrameChannel): FrameChannel => {
    let hasFailed = false
    return {
      remotePeer: channel.remotePeer,
      closed: channel.closed,
      close: () => channel.close(),
      receive: () => channel.receive(),
      async send(frame) {
        if (!hasFailed && frame.byteLength > 4_096) fail(channel)
        hasFailed ||= frame.byteLength > 4_096
        if (!hasFailed) await channel.send(frame)
      },
    }
  }

for (const [what, fail] of Object.entries({
  dies: (channel: FrameChannel) => channel.close(),
  freezes() {},
}))
  test(`lending: a compile runs on if its lender ${what} @tools`, OPTIONS, async () => {
    await using workers = await TwoWorkers.open()
    const script = `${source('a')}; g++ -g -pipe -c a.cc`
    const { seen, movedCount, report } = await workers.lent(script, {
      lenderEnd: failing(fail),
      hasDeadline: true,
    })
    assert.deepEqual(report?.stayed, { 'lender-lost': 1 })
    assert.deepEqual([seen, movedCount], [await workers.plain(script), 0])
  })

test(
  'lending: a compile runs on if only its processes on the lender are frozen @tools',
  OPTIONS,
  async () => {
    await using workers = await TwoWorkers.open()
    const script = `${source('a')}; g++ -c a.cc`
    const freezing = setInterval(() => {
      for (const pid of workers.lenderPids)
        if (statOf(pid)?.name === 'cc1plus')
          ifAccessible(() => process.kill(pid, 'SIGSTOP'), 'ESRCH')
    }, 10)
    using _ = { [Symbol.dispose]: () => clearInterval(freezing) }
    const { seen, report } = await workers.lent(script, { hasDeadline: true })
    assert.deepEqual(report?.stayed, { 'lender-lost': 1 })
    clearInterval(freezing)
    assert.equal(seen, await workers.plain(script))
  },
)

test(
  'lending: clang leaves no file that it was just creating at its pause @tools',
  { ...OPTIONS, skip: lacks('clang') || lacksSandbox() },
  async () => {
    await using workers = await TwoWorkers.open()
    // To the worker, this looks like a file that clang has opened and not yet noted for deletion.
    const script = `${source('a')}; clang++ -c a.cc 9>a-0123abcd.o.tmp`
    const { seen, movedCount } = await workers.lent(script)
    assert.equal(movedCount, 1)
    assert.match(seen, /^status 0\n\.\/a\.cc .*\n.*\n\.\/a\.o .*\n.*\n$/)
  },
)

test('lending: a signal reaches a compile that is away @tools', OPTIONS, async () => {
  await using workers = await TwoWorkers.open()
  const endless = `constexpr long f() { long s = 0; for (long i = 0; i < 200000; i++) for (long j = 0; j < 200000; j++) s += j; return s; }
    constexpr long x = f();`
  const script = `${source('a', endless)}; timeout 1h g++ -fconstexpr-ops-limit=99999999999 -c a.cc &
    until [ -e .away ]; do sleep 0.02; done; kill -ALRM $!; wait $!
    echo "ended with $?"; while grep -qs cc1plus /proc/[0-9]*/comm; do sleep 0.05; done`
  const { seen, report } = await workers.lent(script, {
    whenAway: (work) => writeFileSync(join(work, '.away'), ''),
  })
  assert.deepEqual(report?.stayed, { 'under-way': 1 })
  assert.match(seen, /^ended with 124\nstatus 0\n\.\/a\.cc .*\n\d+ \d+\n$/)
})

test(
  'lending: a compile that has ended meanwhile is not called unsupported @tools',
  OPTIONS,
  async () => {
    await using workers = await TwoWorkers.open()
    let count = 0
    const beforeCheck = (): void => {
      const pids = descendantsOf(process.pid).filter((pid) =>
        readShortFile(`/proc/${pid}/cmdline`)?.includes('\0ended.cc\0'),
      )
      for (const pid of pids) killProcess(pid)
      while (pids.some((pid) => liveStatOf(pid) !== undefined)) continue
      count += pids.length
    }
    const { report } = await workers.lent(`${source('ended')}; g++ -c ended.cc`, { beforeCheck })
    assert(count > 0)
    assert.deepEqual([report?.stayed['under-way'], report?.detail], [1, undefined])
  },
)
