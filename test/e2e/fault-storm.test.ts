/**
 * make and cargo give the same exit code and files with mesh as without, whichever part of mesh fails during the build.
 * MESH_TEST_SEED and MESH_STORM_ROUNDS choose the faults and their moments; MESH_STORM_FAULTS is a pattern of their names.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { EventEmitter, once } from 'node:events'
import {
  globSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import * as fc from 'fast-check'
import type { Lan } from '../../scripts/lan.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'
import { ifAccessible } from '../../src/io/fs/if-accessible.ts'
import { allPids, liveStatOf } from '../../src/proc/process-stat.ts'
import { lacks, NEWER_RUST } from '../support/needs.ts'
import { lanFor } from '../support/netns.ts'
import { PROGRAMS } from '../support/programs.ts'
import { warmPidsIn, withWarmProcess } from '../support/warm-process.ts'
import { FIRST_SEED } from '../support/sample.ts'
import { projectDirectory } from './compiles.ts'
import { Checkout, WORKSPACE } from './crates.ts'
import { openMesh, type Desk, type Mesh } from './meshes.ts'

const SEED = FIRST_SEED + 1
const ROUNDS = Number(process.env['MESH_STORM_ROUNDS'] ?? 3)
const CHOSEN = new RegExp(process.env['MESH_STORM_FAULTS'] ?? '')
const ROUND_MS = 240_000
const HOSTS = ['root', 'worker', 'laptop'] as const
/** Long enough for the root to give the laptop up. */
const SLEEP_MS = 35_000
const NAMES = Array.from({ length: 16 }, (_, at) => `s${at}`)
const SOURCES = {
  ...Object.fromEntries(
    NAMES.map((name) => [
      `${name}.c`,
      `#include <stdio.h>\nint ${name}(void) { return puts("${name}"); }\n/* ${'a'.repeat(1024)} */\n`,
    ]),
  ),
  'bad.c': 'int bad(void) { return nothing; }\n',
  Makefile: `all: out/all.so out/bad.o
out/all.so: ${NAMES.map((name) => `out/${name}.o`).join(' ')}
	$(CC) -shared $^ -o $@
out/%.o: %.c
	echo Compiling $< >&2; $(CC) -O2 -fPIC -MD -DROUND=$(CARGO_PKG_ROUND) -c $< -o $@
`,
}
/** Each prints its exit code and files. The temporary files that a killed writer leaves are not compared. */
const BUILDS = [
  'rm -rf out; mkdir out; $WITH make -sk ${WITH:+-j}; echo exit $?; sha256sum out/*',
  `rm -rf target; $WITH cargo build; echo exit $?; target/debug/app
  cd target/debug; sha256sum app deps/*.{d,rlib,rmeta,so} build/*/build-script-build`,
]

/** Breaks something, and returns how to repair it. `over` aborts when the builds have ended. */
type Fault = (over: AbortSignal) => Promise<() => unknown>

function signalAll(pids: readonly number[], signal: NodeJS.Signals): () => void {
  for (const pid of pids) ifAccessible(() => process.kill(pid, signal), 'ESRCH')
  return () => signal === 'SIGSTOP' && signalAll(pids, 'SIGCONT')
}

/** The processes that this test has started for the laptop's user, and whose environment also contains `text`. */
const processesOf = ({ directory }: Desk, text = ''): number[] =>
  allPids().filter((pid) => {
    const variables = ifAccessible(() => readFileSync(`/proc/${pid}/environ`), 'ESRCH', 'EPERM')
    return variables?.includes(`HOME=${directory}\0`) === true && variables.includes(text)
  })

async function pollFor(find: () => number[], over: AbortSignal): Promise<number[]> {
  for (; ; await delay(10)) {
    const pids = find()
    if (pids.length > 0 || over.aborted) return pids
  }
}

async function openFaults(mesh: Mesh, lan: Lan) {
  const ofRoot = { name: 'root', role: 'root,store', within: lan.at(0) }
  const root = await startRoot(mesh, ofRoot)
  const start = {
    root: () => startRoot(mesh, ofRoot),
    worker: () => joinHost(mesh, root, { name: 'worker', cpus: 2, within: lan.at(1) }),
    laptop: () => joinHost(mesh, root, { name: 'laptop', role: 'client', within: lan.at(2) }),
  }
  const nodes = { root, worker: await start.worker(), laptop: await start.laptop() }
  const desk = mesh.desk(nodes.laptop)
  const cache = join(desk.directory, '.cache/mesh/cc')
  const residents = () => warmPidsIn(join(desk.directory, 'run'))
  const compilers = () =>
    processesOf(desk, 'MESH_TRACE_PARENT=').filter((pid) =>
      /^(?:cc1|as|rustc)$/.test(liveStatOf(pid)?.name ?? ''),
    )
  const removeCache = () => {
    mkdirSync(cache, { recursive: true })
    rmSync(`${cache}.old`, { recursive: true, force: true })
    renameSync(cache, `${cache}.old`)
  }
  let address = 2
  const faults: Record<string, Fault> = {
    'kill resident': async (over) => signalAll(await pollFor(residents, over), 'SIGKILL'),
    'freeze resident': async (over) => signalAll(await pollFor(residents, over), 'SIGSTOP'),
    async 'cut off resident'() {
      for (const path of globSync(join(desk.directory, 'run/mesh/*')))
        rmSync(path, { recursive: true, force: true })
      return () => undefined
    },
    'kill compiler': async (over) => signalAll(await pollFor(compilers, over), 'SIGKILL'),
    'freeze compiler': async (over) => signalAll(await pollFor(compilers, over), 'SIGSTOP'),
    async 'remove cache'() {
      removeCache()
      return () => undefined
    },
    async 'block cache'() {
      removeCache()
      ifAccessible(() => writeFileSync(cache, ''))
      return () => ifAccessible(() => rmSync(cache), 'ERR_FS_EISDIR')
    },
    async 'damage cache'() {
      for (const path of globSync(join(cache, '{v1/*,builds}/*')))
        ifAccessible(() => truncateSync(path, 9))
      return () => undefined
    },
    async 'suspend and move laptop'() {
      const wake = signalAll([...residents(), nodes.laptop.pid, ...processesOf(desk)], 'SIGSTOP')
      lan.unplug(2)
      await delay(SLEEP_MS)
      lan.plug(2, (address += 1))
      wake()
      return () => undefined
    },
  }
  for (const [at, name] of HOSTS.entries()) {
    faults[`kill ${name}`] = async () => {
      await nodes[name].kill()
      return async () => (nodes[name] = await start[name]())
    }
    faults[`freeze ${name}`] = async () => signalAll([nodes[name].pid], 'SIGSTOP')
    faults[`cut off ${name}`] = async () => {
      lan.unplug(at)
      return () => lan.plug(at, name === 'laptop' ? address : at)
    }
  }
  return { desk, faults: Object.entries(faults).filter(([name]) => CHOSEN.test(name)) }
}

/** Runs both builds at once. `progress` emits the number of each compile that starts. */
function startBuilds({ place, directory, env }: Checkout, more: Record<string, string>) {
  const progress = new EventEmitter()
  const PATH = `${PROGRAMS}:${NEWER_RUST}/bin:/usr/bin:/bin`
  let count = 0
  let log = ''
  const outputs = BUILDS.map(async (script) => {
    const child = spawn('bash', ['-c', script], {
      cwd: directory,
      env: { ...place.env, ...env, PATH, ...more },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    child.stderr.setEncoding('utf8').on('data', (text: string) => {
      log += text
      for (const _ of text.matchAll(/Compiling/g)) progress.emit(String((count += 1)))
    })
    const [pieces] = await Promise.all([child.stdout.toArray(), once(child, 'close')])
    return pieces.join('')
  })
  return { progress, ended: Promise.all(outputs), log: () => log }
}

const Moment = fc.record({
  compile: fc.integer({ min: 1, max: NAMES.length + 3 }),
  afterMs: fc.nat(300),
  /** Without a time, the fault lasts until the builds have ended. */
  lastsMs: fc.option(fc.nat(30_000), { freq: 2 }),
  usesLocalCpus: fc.boolean(),
})

test(
  `fault storm: builds equal those without mesh (seed ${SEED})`,
  { skip: lacks('bash', 'gcc', 'make', 'ip', 'a newer Rust') },
  async (t) => {
    const lan = lanFor(t, { hosts: HOSTS.length })
    if (lan === undefined) return
    await using mesh = await openMesh(t)
    const { desk, faults } = await openFaults(mesh, lan)
    t.after(() => void signalAll(processesOf(desk), 'SIGKILL'))
    using _ = withWarmProcess(desk)
    using project = projectDirectory()
    const checkout = new Checkout(desk, project.path, {}).write({ ...WORKSPACE, ...SOURCES })
    const expected = await startBuilds(checkout, { WITH: '' }).ended
    assert.deepEqual(
      expected.map((text) => text.split('\n')[0]),
      ['exit 2', 'exit 0'],
    )

    await desk.untilReady('worker')
    const calm = startBuilds(checkout, { WITH: 'mesh with --' })
    assert.deepEqual(await calm.ended, expected, calm.log())
    assert.equal(calm.log().match(/compiled on the mesh/g)?.length, BUILDS.length, calm.log())

    const sampling = { seed: SEED, numRuns: ROUNDS }
    const order = (
      await fc.sample(
        fc.noBias(fc.shuffledSubarray(faults, { minLength: faults.length })),
        sampling,
      )
    ).flat()
    for (const [round, moment] of (await fc.sample(fc.noBias(Moment), sampling)).entries()) {
      const [name, fault] = order[round] ?? assert.fail('no fault matches MESH_STORM_FAULTS')
      await t.test(`${name} ${JSON.stringify(moment)}`, async (step) => {
        await desk.untilReady('worker', 'laptop')
        const { progress, ended, log } = startBuilds(checkout, {
          WITH: 'mesh with --',
          // This is in the key of every compile, and in no output.
          CARGO_PKG_ROUND: String(round),
          MESH_CC_LOCAL_CPUS: moment.usesLocalCpus ? '' : '0',
          MESH_CC_LOCAL: !moment.usesLocalCpus && name.endsWith('compiler') ? '1' : '0',
        })
        step.after(() =>
          step.diagnostic(
            log()
              .match(/^mesh[ :].*|(?:hits|mesh|locally) .*%/gm)
              ?.join('; ')
              .replaceAll(/[ █░]+/g, ' ') ?? '',
          ),
        )
        const over = new AbortController()
        void ended.finally(() => over.abort())
        await Promise.race([once(progress, String(moment.compile)), ended])
        await delay(moment.afterMs)
        const repair = await fault(over.signal)
        // A compiler that stays frozen also stops a build without mesh.
        const lastsMs = moment.lastsMs ?? (name === 'freeze compiler' ? 30_000 : ROUND_MS)
        await Promise.race([ended, delay(lastsMs, undefined, { ref: false })])
        await repair()
        assert.deepEqual(await ended, expected, log())
      })
    }
  },
)
