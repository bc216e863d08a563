/** Where compiles run, and when they move. The cases drive the pure scheduler through its shell. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { CompileTimeEstimator } from '../../src/compile/build/compile-times.ts'
import { LocalCompileLimiter } from '../../src/compile/build/local-compile-limiter.ts'
import {
  Placement,
  type LocalRunTerms,
  type MeshConditions,
  type RemoteOutcome,
  type RemoteRunHooks,
} from '../../src/compile/build/placement.ts'
import { isTooShortForMesh, ShortTestLane, type TimedTest } from '../../src/jobs/short-tests.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { slotKindOf } from '../../src/wire/jobs/derivation-fields.ts'
import { derivation } from '../scheduler/samples.ts'
import { boundOf, readRecordings, replay, type Recording } from '../sim/build-replay.ts'
import { SimClock } from '../sim/sim-clock.ts'

type Started<T> = PromiseWithResolvers<T> &
  Partial<LocalRunTerms & RemoteRunHooks> & {
    readonly signal: AbortSignal
    readonly workerMs: number | undefined
  }
type Found = RemoteOutcome | 'likely' | undefined

const BUILT: RemoteOutcome = { cached: false, buildMs: 500, bytes: Buffer.from('object') }
const COMPILER = sha256('the check of the compiler')
const HIT = { ...BUILT, cached: true }

function openBuild(given: Partial<MeshConditions> = {}) {
  const state = {
    isSilent: false,
    isCrowded: false,
    isResident: true,
    meshCpus: 8,
    localCpus: 1,
    machine: 'laptop',
    isWorker: false,
    ...given,
  } satisfies Partial<MeshConditions>
  const facts = {
    isIdle: true,
    freeBytes: Infinity,
    abandonedCount: 0,
    lookupCount: 0,
    found: (): Found | Promise<Found> => undefined,
  }
  const clock = new SimClock()
  const sent: Started<RemoteOutcome>[] = []
  const here: Started<{ code: number; hasCrashed?: boolean }>[] = []
  const ended: string[] = []
  let placedCount = 0
  const placement = new Placement<RemoteOutcome, { code: number }>({
    clock,
    localLimiter: new LocalCompileLimiter({
      total: 4,
      freeBytes: () => facts.freeBytes,
      idle: { hasOne: () => facts.isIdle, forget() {} },
    }),
    times: new CompileTimeEstimator({ get: () => undefined, set() {} }),
    conditions: () => ({ compileCount: placedCount - ended.length, ...state }),
    onAbandoned: () => (facts.abandonedCount += 1),
  })
  /** Starts a compile for each of the times, which are those of an earlier build. */
  const place = (
    all: readonly (number | undefined)[] = [undefined],
    signal = new AbortController().signal,
  ) => {
    placedCount += all.length
    for (const workerMs of all) {
      const starter =
        <T>(runs: Started<T>[]) =>
        (stop: AbortSignal, terms: LocalRunTerms | RemoteRunHooks) => {
          const run = { ...Promise.withResolvers<T>(), signal: stop, workerMs, ...terms }
          runs.push(run)
          return run.promise
        }
      const lookUp = async (_: AbortSignal, onFound: () => void) => {
        facts.lookupCount += 1
        const found = await facts.found()
        if (typeof found === 'object') onFound()
        return found
      }
      const task = { times: { worker: workerMs }, note() {}, lookUp }
      placement.place({ ...task, send: starter(sent), runHere: starter(here) }, signal).then(
        ({ where }) => ended.push(where),
        () => ended.push('error'),
      )
    }
  }
  /** Advances the clock and returns the numbers of remote and local runs that have started. */
  const after = async (ms = 0) => {
    await nextTurn()
    const untilMs = clock.nowMs() + ms
    while (clock.step(untilMs)) await nextTurn()
    await nextTurn()
    return [sent.length, here.length]
  }
  return { state, facts, place, after, sent, here, ended, placement, clock }
}

const many = (count: number, ms?: number) => Array.from({ length: count }, () => ms)
const never = () => new Promise<Found>(() => undefined)

test('scheduler: a single edit starts here before its lookup has ended, and runs once', async () => {
  const { facts, place, after, here } = openBuild()
  facts.found = never
  place()
  assert.deepEqual([here.length, here[0]?.isBackground], [1, false])
  assert.deepEqual(await after(60_000), [0, 1])
})

test('scheduler: without workers, no compile waits for a busy laptop to become idle', async () => {
  const { facts, place, after } = openBuild({ meshCpus: 0, localCpus: 2 })
  facts.isIdle = false
  place(many(2))
  assert.deepEqual(await after(), [2, 0])
})

test('scheduler: a long compile that is new to a worker is not started again here', async () => {
  const { facts, place, after, sent } = openBuild()
  facts.isIdle = false
  place()
  assert.deepEqual(await after(), [1, 0])
  sent[0]?.onRunning?.(true)
  facts.isIdle = true
  assert.deepEqual(await after(60_000), [1, 0])
})

test('scheduler: a wide build feeds the workers first, and keeps its shortest compile for a local CPU', async () => {
  const { facts, place, after, sent, here } = openBuild({ meshCpus: 1 })
  facts.isIdle = false
  place([900, 700, 100, 800, 600])
  assert.deepEqual(await after(1_000), [4, 0])
  facts.isIdle = true
  assert.deepEqual(await after(100), [4, 1])
  assert.deepEqual([here[0]?.workerMs, here[0]?.isBackground], [100, true])
  assert(sent.every(({ signal }) => !signal.aborted))
})

test('scheduler: the rest of a large -j waits in the client, and only the first misses are looked up', async () => {
  const { facts, place, after, sent } = openBuild({ meshCpus: 2, localCpus: 0 })
  place(many(8))
  await after()
  place(many(492))
  assert.deepEqual([await after(60_000), facts.lookupCount], [[64, 0], 8])
  sent[0]?.resolve(HIT)
  assert.deepEqual(await after(), [65, 0])
  place()
  assert.equal(facts.lookupCount, 9, "the root's hit ends the row of misses")
})

test("scheduler: a colleague's hits start no job, and stop the compiler that began before the first", async () => {
  const { facts, place, after, here, ended } = openBuild()
  facts.found = () => HIT
  place()
  assert.deepEqual([await after(), here[0]?.signal.aborted, ended], [[0, 1], true, []])
  here[0]?.reject(new Error('stopped'))
  await after()
  for (const _ of many(20)) {
    place()
    await after()
  }
  assert.deepEqual([await after(), ended], [[0, 1], many(21).map(() => 'mesh')])
})

test('scheduler: a hit that the root has not confirmed becomes a job', async () => {
  const { facts, place, after, here } = openBuild()
  facts.found = () => 'likely'
  place()
  await after()
  here[0]?.reject(new Error('stopped'))
  assert.deepEqual(await after(60_000), [1, 1])
})

test('scheduler: a lookup that hangs delays only the first compiles', async () => {
  const { facts, place, after } = openBuild({ localCpus: 0 })
  facts.found = never
  place()
  assert.deepEqual(
    [await after(2_900), await after(200)],
    [
      [0, 0],
      [1, 0],
    ],
  )
  place()
  assert.deepEqual(await after(), [2, 0])
})

test('scheduler: a short build uploads no compiler, and uses the local CPUs whatever the load is', async () => {
  const { facts, place, after, here, placement } = openBuild({ localCpus: 2 })
  placement.scheduler.compilers.lookedUp(COMPILER, false)
  facts.isIdle = false
  place(many(5))
  assert.deepEqual(await after(500), [0, 2])
  here[0]?.resolve({ code: 0 })
  assert.deepEqual(await after(), [0, 3])
  // The build proves to be longer.
  assert.deepEqual(await after(2_500), [2, 3])
})

test('scheduler: a large build uploads its compiler at once, and local CPUs take jobs back meanwhile', async () => {
  const { place, after, sent, here, placement } = openBuild({ localCpus: 2, meshCpus: 16 })
  placement.scheduler.compilers.lookedUp(COMPILER, false)
  place(many(20))
  await after()
  const isActive = ({ signal }: { signal: AbortSignal }) => !signal.aborted
  assert.deepEqual([sent.filter(isActive).length, here.length], [18, 2])
  here[0]?.resolve({ code: 0 })
  await after()
  assert.deepEqual([sent.filter(isActive).length, here.length], [17, 3])
})

for (const [what, given, count, expected] of [
  ['a narrow build starts here', {}, 1, [0, 1]],
  ['a wide build goes to the mesh', {}, 2, [2, 0]],
  ['a compile without a resident process goes to the mesh', { isResident: false }, 1, [1, 0]],
] as const)
  test(`scheduler: on a busy laptop, before the compiler is looked up, ${what}`, async () => {
    const { facts, place, after, placement } = openBuild(given)
    facts.isIdle = false
    placement.scheduler.compilers.add(COMPILER)
    place(many(count))
    assert.deepEqual(await after(), expected)
  })

for (const cause of ['the upload of the compiler', 'another build'])
  test(`scheduler: an idle CPU takes a job that ${cause} holds up`, async () => {
    const { state, facts, place, after, sent, placement, clock } = openBuild({ isResident: false })
    facts.isIdle = false
    place()
    await after()
    sent[0]?.onRunning?.(true)
    facts.isIdle = true
    assert.deepEqual(await after(2_000), [1, 0])
    if (cause === 'another build') Object.assign(state, { isCrowded: true })
    else placement.scheduler.compilers.submitted(COMPILER, clock.nowMs())
    assert.deepEqual(await after(1_200), [1, 1])
  })

test('scheduler: a job that has stalled on its worker moves here, once', async () => {
  const { facts, place, after, sent, here, ended } = openBuild()
  facts.isIdle = false
  place([1_000])
  await after()
  sent[0]?.onRunning?.(true)
  facts.isIdle = true
  assert.deepEqual(
    [await after(4_900), await after(300)],
    [
      [1, 0],
      [1, 1],
    ],
  )
  assert.deepEqual([sent[0]?.signal.aborted, sent[0]?.claim?.()], [true, false])
  sent[0]?.reject(new Error('cancelled'))
  facts.isIdle = false
  assert.deepEqual(await after(60_000), [1, 1])
  here[0]?.resolve({ code: 0 })
  await after()
  assert.deepEqual(ended, ['here'])
})

test('scheduler: a compile that starves in the background moves to a free worker', async () => {
  const { facts, place, after, sent, here } = openBuild({ meshCpus: 1 })
  place([900, 100, 800])
  await after()
  facts.isIdle = false
  for (const run of sent) run.resolve(BUILT)
  const [count] = await after(1_000)
  await after(2_000)
  assert.deepEqual([here[0]?.signal.aborted, sent.length], [true, count])
  here[0]?.reject(new Error('stopped'))
  await after()
  assert.equal(sent.at(-1)?.workerMs, 100)
})

test('scheduler: a silent mesh loses its jobs to this machine, unless one has given an early output', async () => {
  const { state, facts, place, after, sent, here } = openBuild({ localCpus: 2 })
  facts.isIdle = false
  place(many(2))
  assert.deepEqual([await after(), sent[0]?.claim?.()], [[2, 0], true])
  Object.assign(state, { isSilent: true })
  assert.deepEqual([await after(60_000), here[0]?.isBackground], [[2, 1], false])
})

test('scheduler: a local compile that has announced an output beats a hit', async () => {
  const { facts, place, after, here, ended } = openBuild()
  facts.found = () => HIT
  place()
  assert.equal(here[0]?.claim?.(), true)
  await after()
  here[0]?.resolve({ code: 0 })
  await after()
  assert.deepEqual(ended, ['here'])
})

test('scheduler: the mesh decides a compile whose local compiler was killed', async () => {
  const { place, after, sent, here, ended } = openBuild()
  place()
  here[0]?.resolve({ code: 1, hasCrashed: true })
  assert.deepEqual([await after(60_000), ended], [[1, 1], []])
  sent[0]?.resolve(BUILT)
  await after()
  assert.deepEqual(ended, ['mesh'])
})

for (const [machine, localCount] of [
  ['laptop', 0],
  ['other', 2],
] as const)
  test(`scheduler: beside two slots on the machine ${machine}, ${localCount} compiles run here`, async () => {
    const { placement, place, after } = openBuild({ meshCpus: 2, localCpus: 2 })
    const { slots } = placement.scheduler
    const job = { derivation: derivation('a'), title: '', signal: new AbortController().signal }
    const session = 's-0123456789abcdef'
    slots.join(slots.add(job), 'r-1', () => session)
    const pool = {
      shape: slotKindOf(job.derivation) ?? assert.fail(),
      peerId: 'w',
      name: 'w',
      record: '',
    }
    slots.update('r-1', {
      session,
      cleared: ['a'],
      withheld: [],
      pools: [{ ...pool, slots: ['1', '2'] }],
    })
    const [effect] = slots.takeEffects()
    assert(effect?.kind === 'run')
    const result = { name: 'a', cached: false, node: 'w', buildMs: 1 }
    slots.answered(effect.record, effect.run, { kind: 'built', result, machine })
    place(many(10, 500))
    assert.equal((await after(1_000))[1], localCount)
  })

test("scheduler: between the team's hits, a job that has missed starts without the root's verdict", async () => {
  const { placement, facts, place, after } = openBuild({ localCpus: 0 })
  const { slots } = placement.scheduler
  const session = 's-0123456789abcdef'
  const join = (name: string) => {
    const job = { derivation: derivation(name), title: '', signal: new AbortController().signal }
    slots.join(slots.add(job), 'r-1', () => session)
  }
  const cleared = many(8).map((_, at) => `job${at}`)
  for (const name of cleared) join(name)
  const shape = slotKindOf(derivation('any')) ?? assert.fail()
  const pool = { shape, peerId: 'w', name: 'w', record: '', slots: [...cleared, 'free'] }
  slots.update('r-1', { session, cleared, withheld: [], pools: [pool] })
  assert.equal(slots.takeEffects().length, 8)
  facts.found = () => HIT
  place()
  await after()
  join('next')
  assert.deepEqual([facts.lookupCount, slots.takeEffects().map(({ kind }) => kind)], [1, ['run']])
})

test('scheduler: the request is cancelled when the last compile is interrupted, not before', async () => {
  const { place, after, facts, sent, here } = openBuild()
  const callers = [new AbortController(), new AbortController()]
  for (const { signal } of callers) place([undefined], signal)
  await after()
  callers[0]?.abort()
  assert.deepEqual([facts.abandonedCount, here[0]?.signal.aborted], [0, true])
  callers[1]?.abort()
  assert.deepEqual([facts.abandonedCount, sent[0]?.signal.aborted], [1, true])
})

const NEW_TEST = { words: ['cases', 'new'] }

/** A suite with one local CPU, whose program has tests of these times. */
function openSuite(times: readonly number[], { cpus = 1, localCpus = 1 } = {}) {
  const build = openBuild({ localCpus })
  const lane = new ShortTestLane(
    cpus,
    times.map((ms) => ({ words: ['cases', String(ms)], ms })),
  )
  const cpuFor = (one: TimedTest = NEW_TEST, signal = new AbortController().signal) =>
    build.placement.cpuForShortTest({ test: one, lane }, signal)
  const isKept = async (one?: TimedTest) => {
    using cpu = await cpuFor(one)
    return cpu !== undefined
  }
  return { ...build, lane, cpuFor, isKept }
}

test('short tests: three of a program keep its next one here, until a long one raises the mean', async () => {
  const { lane, isKept } = openSuite([10, 20])
  assert.equal(await isKept(), false)
  lane.ended(NEW_TEST, 30, 'remote')
  assert.equal(await isKept(), true)
  assert.equal(await isKept({ words: ['other'] }), false)
  assert.equal(await isKept({ ...NEW_TEST, ms: 500 }), false)
  lane.ended(NEW_TEST, 400, 'local')
  assert.equal(await isKept(), false)
})

test('short tests: none stays here if the build may use no local CPU', async () => {
  assert.equal(await openSuite([10, 10, 10], { localCpus: 0 }).isKept(), false)
})

test('short tests: they go to the mesh while a long test holds the local CPUs', async () => {
  const { lane, cpuFor, isKept, after } = openSuite([10, 10, 10])
  const held = await cpuFor()
  const waiting = isKept()
  await after(1_100)
  assert.equal(await waiting, false)
  assert.equal(await isKept(), false)
  held?.[Symbol.dispose]()
  lane.ended({ words: ['long'] }, 5_000, 'local')
  assert.equal(await isKept(), true)
})

test('short tests: while memory is short they take turns, and an aborted one leaves the queue', async () => {
  const { facts, cpuFor, after } = openSuite([10, 10, 10], { cpus: 2 })
  facts.freeBytes = 0
  const first = await cpuFor()
  const caller = new AbortController()
  const second = cpuFor(NEW_TEST, caller.signal)
  let hasThirdStarted = false
  const third = cpuFor().then((cpu) => (hasThirdStarted = cpu !== undefined))
  caller.abort(new Error('interrupted'))
  await assert.rejects(second, /interrupted/)
  await after(500)
  assert.equal(hasThirdStarted, false)
  first?.[Symbol.dispose]()
  assert.equal(await third, true)
})

test('short tests: a suite stays here if all its tests are known to be brief', () => {
  assert(isTooShortForMesh([{ ms: 900 }, { ms: 900 }]))
  assert(!isTooShortForMesh([{ ms: 900 }, { ms: 1_200 }]))
  assert(!isTooShortForMesh([{ ms: 200 }, {}]))
})

const FARM = { meshCpus: 8, localCpus: 2, isKnown: false }
const equalRuns = (count: number, ms: number): Recording => [many(count).map(() => [1_000, ms])]

test('scheduler: a replay uploads the compiler for a long build, and not for a short one', () => {
  const farm = { ...FARM, isKnown: true, uploadMs: 3_000 }
  assert.equal(replay(equalRuns(8, 300), farm).sentCount, 0)
  const long = equalRuns(200, 1_000)
  const { ms, runCount } = replay(long, farm)
  assert.equal(runCount, 200)
  assert(ms <= 1.15 * boundOf(long, farm) + farm.uploadMs, `${ms} ms`)
})

test('scheduler: a replay on a silent mesh keeps the local CPUs busy', () => {
  const { ms, runCount } = replay(equalRuns(50, 1_000), { ...FARM, isSilent: true })
  assert.deepEqual([ms, runCount], [25_000, 50])
})

test('scheduler: a replay of a new suite sends long tests, and only the first of the short ones', () => {
  const farm = { ...FARM, areTests: true }
  const [short, long] = [replay(equalRuns(500, 10), farm), replay(equalRuns(500, 1_000), farm)]
  assert.deepEqual([short.runCount, long.runCount], [500, 500])
  assert(short.sentCount < 50, `${short.sentCount} short tests were sent`)
  assert(long.sentCount > 350, `${long.sentCount} long tests were sent`)
})

for (const [name, stages] of Object.entries(readRecordings()))
  test(`scheduler: a replay of ${name} runs each compile once, and ends near its bound`, () => {
    // The build tool may start its longest compile last. No scheduler can then promise more than the sum of both bounds.
    const longestMs = boundOf(stages, { meshCpus: Infinity, localCpus: 0, isKnown: true })
    for (const meshCpus of [1, 2, 4, 8, 16, 32, 64, 128, 256]) {
      const farm = { meshCpus, localCpus: 2, isKnown: true }
      const { ms, runCount } = replay(stages, farm)
      const boundMs = boundOf(stages, farm)
      const limitMs = meshCpus <= 4 ? 1.15 * boundMs : boundMs + longestMs
      assert.equal(runCount, stages.flat().length)
      assert(ms >= boundMs && ms <= limitMs, `${meshCpus} CPUs: ${ms} ms, bound ${boundMs} ms`)
    }
  })
