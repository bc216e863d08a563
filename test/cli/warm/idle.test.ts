/** The resident process stays for a working day, and ends with its runtime directory or its installation. */
import assert from 'node:assert/strict'
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { IDLE_MS, IdlePeriods, PAUSE_MS } from '../../../src/cli/warm/idle-periods.ts'
import { openPlace } from '../../compile/local-place.ts'
import { succeeds } from '../../e2e/compiles.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { lacks } from '../../support/needs.ts'
import { PROGRAMS } from '../../support/programs.ts'
import { warmPidsIn } from '../../support/warm-process.ts'

const skip = lacks('bash', 'gcc')
/** SIGUSR2 steps the clock of the resident process to its pause. With NODE_DEBUG, one of the few variables that it gets, it has too much memory. */
const STEPPED = `const real = setTimeout
let pause
globalThis.setTimeout = (fire, ms, ...rest) => (ms === ${PAUSE_MS} && (pause = fire), real(fire, ms, ...rest))
process.on('SIGUSR2', () => {
  if (process.env.NODE_DEBUG) globalThis.ballast = Buffer.alloc(200 << 20, 1)
  pause()
})
`
const ownMibOf = (pid: number) =>
  Number(/^RssAnon:\s*(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) / 1024

test('resident process: it pauses once, and ends after a working day without a command', () => {
  const clock = new ManualClock()
  const events: string[] = []
  const idle = new IdlePeriods(clock, {
    onPause: () => events.push('pause'),
    onEnd: () => events.push('end'),
  })
  idle.start(IDLE_MS)
  clock.step(8 * 3_600_000)
  assert.deepEqual(events, ['pause'])
  idle.stop()
  clock.step(IDLE_MS)
  idle.start(IDLE_MS)
  clock.step(IDLE_MS - 1)
  assert.deepEqual(events, ['pause', 'pause'])
  clock.step(1)
  assert.deepEqual(events, ['pause', 'pause', 'end'])
})

test(
  'resident process: it ends with its runtime directory or its installation',
  { skip },
  async () => {
    using opened = openPlace()
    const { place, warm } = opened
    const installation = join(place.directory, 'installed')
    for (const name of ['bin', 'dist', 'package.json', 'node_modules'])
      if (existsSync(join(dirname(PROGRAMS), name)))
        cpSync(join(dirname(PROGRAMS), name), join(installation, name), { recursive: true })
    for (const [mesh, removed] of [
      ['mesh', 'run/mesh'],
      ['installed/bin/mesh', 'installed'],
    ] as const) {
      await succeeds(place, `${mesh} with -- true`)
      await until('the process listens', () =>
        readdirSync(join(place.directory, 'run/mesh')).some((name) => name.length === 16),
      )
      assert.notEqual(warm.pid(), undefined)
      rmSync(join(place.directory, removed), { recursive: true })
      await until(`the process has ended without ${removed}`, () => warm.pid() === undefined)
    }
  },
)

test(
  'resident process: few pause at once, and a large one gives its memory back',
  { skip },
  async () => {
    using opened = openPlace({ 'stepped.cjs': STEPPED })
    const runtime = opened.place.env['XDG_RUNTIME_DIR'] ?? ''
    const namesOf = (pattern: RegExp) =>
      readdirSync(join(runtime, 'mesh')).filter((name) => pattern.test(name))
    const NODE_OPTIONS = `--require ${opened.place.directory}/stepped.cjs`
    const start = async (env: Readonly<Record<string, string>>) => {
      const [before, sockets] = [
        warmPidsIn(runtime),
        existsSync(join(runtime, 'mesh')) ? namesOf(/^\w{16}$/) : [],
      ]
      await succeeds(opened.place, 'mesh with -- true', { NODE_OPTIONS, ...env })
      await until('it listens', () => namesOf(/^\w{16}$/).length > sockets.length)
      const [socket = ''] = namesOf(/^\w{16}$/).filter((name) => !sockets.includes(name))
      const [pid = 0] = warmPidsIn(runtime).filter((one) => !before.includes(one))
      return { pid, socket: join(runtime, 'mesh', socket) }
    }
    const started = []
    for (const TZ of ['UTC', 'CET', 'EST', 'MST']) {
      const { pid, socket } = await start({ TZ })
      started.push(pid)
      process.kill(pid, 'SIGUSR2')
      await until('it has paused', () => existsSync(`${socket}.paused`))
    }
    await until('the oldest has ended', () => warmPidsIn(runtime).length === 3)
    assert.deepEqual(new Set(warmPidsIn(runtime)), new Set(started.slice(1)))
    await succeeds(opened.place, 'mesh cc gcc -c a.c', { NODE_OPTIONS, TZ: 'CET' })
    assert.equal(namesOf(/paused/).length, 2)

    const { pid, socket } = await start({ NODE_DEBUG: 'ballast' })
    const identityOf = () => statSync(socket, { throwIfNoEntry: false })?.ctimeMs
    const first = identityOf()
    process.kill(pid, 'SIGUSR2')
    await until('it listens again', () => ![first, undefined].includes(identityOf()))
    assert(ownMibOf(pid) < 100)
    await succeeds(opened.place, 'mesh cc gcc -c a.c', { NODE_OPTIONS })
    assert(warmPidsIn(runtime).includes(pid))
  },
)
