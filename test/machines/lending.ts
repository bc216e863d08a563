/** One booted machine runs compiles for another, on kernels that restrict ptrace as Ubuntu's does. */
import assert from 'node:assert/strict'
import { mkdtempDisposableSync, readdirSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { slowTimersOf } from '../../bench/farm/slow-hosts.ts'
import { NodeView } from '../../src/wire/api/api.ts'
import { USER, type Machine } from './rig/machine.ts'
import { arm64File } from './rig/packages.ts'
import { stepsOf } from './rig/sequence.ts'
import { lacksMachine, Site } from './rig/site.ts'
import { ARM64_PROGRAM, bootRoot, job, printedLine, submit, untilReady } from './rig/steps.ts'

const SYSTEMS = { amd64: 'x86_64-linux', arm64: 'aarch64-linux' } as const
const BUILDS_MAX = 3
/** An emulated CPU is so slow that a lender would miss its deadlines in real time. */
const CLOCK_SPEED = 0.2
const SOURCES = 12
/** An emulated CPU needs a few seconds for a source with so many functions. */
const FUNCTIONS = 60

const SCRIPT = `for s in $(seq ${SOURCES}); do
  for f in $(seq ${FUNCTIONS}); do
    echo "int f$s$f(int *a, int n) { int r = $s; while (n--) r = r * $f + a[n]; return r; }"
  done >s$s.c
done
make -s -j3 CC=gcc CFLAGS='-g -O2' $(seq -f s%g.o ${SOURCES})
sha256sum *.o >$out`

/**
 * Applies from the next start of the machine's node. All nodes need it, since they wait for each other's heartbeats.
 * Returns the variable that does the same for a command.
 */
async function slowDownClock(machine: Machine): Promise<string> {
  using made = mkdtempDisposableSync(join(tmpdir(), 'mesh-slow-'))
  const option = slowTimersOf(CLOCK_SPEED, made.path)
  for (const name of readdirSync(made.path))
    await machine.copy(join(made.path, name), `/opt/${name}`)
  const variable = `NODE_OPTIONS=${option.replace(made.path, '/opt')}`
  const unit = `[Service]\nWatchdogSec=15min\nEnvironment=${variable}\n`
  for (const manager of ['system', 'user'])
    await machine.write(`/usr/lib/systemd/${manager}/mesh-node.service.d/slow.conf`, unit)
  return variable
}

/** A lender must be half as fast as the build's worker, and the measured speeds of equal emulated CPUs differ by more. */
async function onSlowerWorker<T>(head: Machine, build: () => Promise<T>): Promise<T> {
  const nodes = z.array(NodeView).parse(JSON.parse(await head.output('mesh nodes --json')))
  const [faster = assert.fail()] = nodes
    .filter(({ name }) => name !== head.name)
    .toSorted((a, b) => (b.speed ?? 0) - (a.speed ?? 0))
  await head.output(`mesh drain ${faster.name}`)
  const undrain = async (): Promise<void> => {
    await head.until(`mesh jobs --state running --json | grep lent`)
    await head.output(`mesh undrain ${faster.name}`)
  }
  const [built] = await Promise.all([build(), undrain()])
  return built
}

for (const kind of ['amd64', 'arm64'] as const)
  test(`${kind}: lending`, { skip: lacksMachine(kind) }, async (t) => {
    using site = new Site()
    const head = await bootRoot(site)
    await slowDownClock(head)
    await head.output('systemctl daemon-reload; systemctl restart mesh-node')
    if (kind === 'arm64') await head.copy(arm64File(), ARM64_PROGRAM)
    const step = stepsOf(t)

    // Yama does not restrict root.
    const user = kind === 'amd64' ? USER : 'root'
    const addWorker = async (name: string): Promise<Machine> => {
      const box = await site.boot(name, kind)
      const slowClock = await slowDownClock(box)
      await box.output('echo 1 >/proc/sys/kernel/yama/ptrace_scope')
      await box.output(`export ${slowClock}\n${await printedLine(head)} --cpus 1`, user)
      await untilReady(head, box)
      return box
    }

    /** Returns the digests of the objects, and what `mesh why` says about the build. */
    const build = async (name: string, flags: string): Promise<{ sums: string; why: string }> => {
      const needs = { cpus: { max: 64, jobs: 'max' } }
      const graph = { [name]: job(SCRIPT, { system: SYSTEMS[kind], needs }) }
      const sums = await head.output(`${submit(graph, flags)} &>log || cat log\ncat result/${name}`)
      return { sums, why: await head.output(`mesh why ${name}`) }
    }

    let expected = ''
    let boxes: Machine[] = []
    await step('two workers join, and one builds alone', async () => {
      boxes = await Promise.all([addWorker('one'), addWorker('two')])
      const { sums, why } = await build('alone', '--no-lending')
      assert.equal(sums.split('\n').length, SOURCES, sums)
      assert.doesNotMatch(why, /Compiles on other workers/)
      expected = sums
    })

    await step('the idle worker runs compiles, and the objects are the same', async () => {
      let hasMoved = false
      // An emulated lender may fetch its compiler so slowly that the first build takes all compiles back.
      for (let round = 1; round <= BUILDS_MAX && !hasMoved; round++) {
        const { sums, why } = await onSlowerWorker(head, () => build(`lent${round}`, ''))
        t.diagnostic(why)
        assert.equal(sums, expected)
        hasMoved = /Compiles on other workers:\n +- (one|two): [1-9]\d* compile/.test(why)
      }
      const logs = boxes.map((box) => box.output('journalctl -b -n 60 -o cat -t mesh-node', user))
      assert(hasMoved, (await Promise.all(logs)).join('\n\n'))
    })
  })
