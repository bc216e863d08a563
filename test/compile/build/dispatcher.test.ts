/** Whether cache misses compile locally or remotely, and how races between the two end. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { CompileTimeEstimator } from '../../../src/compile/build/compile-times.ts'
import {
  Dispatcher,
  type CompileCapacity,
  type LocalRunTerms,
  type RemoteOutcome,
  type RemoteRunHooks,
} from '../../../src/compile/build/dispatcher.ts'
import { LocalCompileLimiter } from '../../../src/compile/build/local-cpus.ts'
import { nextTurn } from '../../../src/io/async/map-limited.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { SimClock } from '../../sim/sim-clock.ts'

type Started<T> = PromiseWithResolvers<T> &
  Partial<LocalRunTerms & RemoteRunHooks> & {
    readonly signal: AbortSignal
    readonly claim: () => boolean
  }
const BUILT: RemoteOutcome = { cached: false, buildMs: 500, bytes: Buffer.from('object') }

/** Builds that share `stored` run on one machine. */
function openBuild(given: Partial<CompileCapacity> = {}, stored = new Map<string, Buffer>()) {
  const state = {
    cpus: 8,
    idleCpusMax: 1,
    isStalled: false,
    isCold: false,
    isSilent: false,
    compileCount: 0,
    ...given,
  }
  const facts = { isCached: false, runnable: 0, abandonedCount: 0 }
  const clock = new SimClock()
  const sent: Started<RemoteOutcome>[] = []
  const here: Started<{ code: number }>[] = []
  const ended: string[] = []
  const dispatcher = new Dispatcher<RemoteOutcome, { code: number }>({
    clock,
    localLimiter: new LocalCompileLimiter({
      total: 4,
      idle: { hasOne: () => facts.runnable < 4, forget() {} },
    }),
    times: new CompileTimeEstimator({
      get: (_, key) => stored.get(key),
      set: (_, key, body) => void stored.set(key, body),
    }),
    state: () => state,
    onAbandoned: () => (facts.abandonedCount += 1),
  })
  const starter =
    <T>(all: Started<T>[]) =>
    (signal: AbortSignal, terms: LocalRunTerms | RemoteRunHooks) => {
      const run = { ...Promise.withResolvers<T>(), signal, ...terms }
      all.push(run)
      return run.promise
    }
  const ways = { send: starter(sent), runHere: starter(here), isCached: async () => facts.isCached }
  const place = (signal = new AbortController().signal, sourceBytes?: number) =>
    void dispatcher.place({ object: 'a.o', sourceBytes, ...ways }, signal).then(
      ({ where }) => ended.push(where),
      () => ended.push('error'),
    )
  /** Advances the clock and returns the numbers of remote and local compiles started. */
  const after = async (ms = 0) => {
    await nextTurn()
    const untilMs = clock.nowMs() + ms
    while (clock.step(untilMs));
    await nextTurn()
    return [sent.length, here.length]
  }
  return { state, facts, place, after, sent, here, ended }
}

test('cc: idle CPUs take the first compiles, and the rest of a large -j waits in the client', async () => {
  const { place, after, sent, here } = openBuild({ cpus: 2, idleCpusMax: 3 })
  place()
  assert.deepEqual(await after(), [0, 1])
  for (let at = 1; at < 500; at += 1) place()
  assert.deepEqual(await after(100), [64, 3])
  here[0]?.resolve({ code: 0 })
  sent[0]?.resolve(BUILT)
  assert.deepEqual(await after(), [65, 4])
})

test('cc: a short build uploads no compiler, and uses the local CPUs whatever the load is', async () => {
  const { facts, place, after, here } = openBuild({ isCold: true, idleCpusMax: 2 })
  facts.runnable = 9
  for (let at = 0; at < 5; at += 1) place()
  assert.deepEqual(await after(500), [0, 2])
  here[0]?.resolve({ code: 0 })
  assert.deepEqual(await after(), [0, 3])
  // The build proves to be longer.
  assert.deepEqual(await after(2_500), [4, 3])
})

test('cc: a large build uploads its compiler at once, and local CPUs take its jobs meanwhile', async () => {
  const { place, after, here } = openBuild({ isCold: true, idleCpusMax: 2 })
  for (let at = 0; at < 20; at += 1) place()
  assert.deepEqual(await after(), [18, 2])
  here[0]?.resolve({ code: 0 })
  assert.deepEqual(await after(), [18, 3])
})

test('cc: a large build uploads its compiler soon, even if earlier compiles were tiny', async () => {
  const stored = new Map([[sha256('averages'), Buffer.from('100 20 1')]])
  const { place, after } = openBuild({ isCold: true }, stored)
  for (let at = 0; at < 31; at += 1) place()
  assert.deepEqual(await after(), [0, 1])
  assert.deepEqual(await after(150), [30, 1])
})

test('cc: a machine that is the only worker does not race itself', async () => {
  const { place, after } = openBuild({ cpus: 2, isOnlyWorker: true })
  place()
  assert.deepEqual(await after(60_000), [0, 1])
})

test('cc: without local CPUs, every compile waits for the mesh', async () => {
  const { place, after } = openBuild({ idleCpusMax: 0, isStalled: true })
  place()
  assert.deepEqual(await after(60_000), [1, 0])
})

test('cc: a remote result that beats a local compile is used only after that exits, and later compiles prefer workers', async () => {
  const stored = new Map<string, Buffer>()
  const { place, after, sent, here, ended } = openBuild({}, stored)
  place()
  assert.deepEqual(await after(900), [0, 1])
  assert.deepEqual(await after(700), [1, 1])
  sent[0]?.resolve(BUILT)
  await after()
  assert.deepEqual([here[0]?.signal.aborted, ended], [true, []])
  here[0]?.reject(new Error('stopped'))
  await after()
  assert.deepEqual(ended, ['mesh'])

  const next = openBuild({}, stored)
  next.place()
  assert.deepEqual(await next.after(600), [1, 0])
  next.state.isStalled = true
  assert.deepEqual(await next.after(50), [1, 1])
})

test('cc: an overdue remote compile is duplicated on an idle local CPU, and cancelled when that finishes', async () => {
  const { facts, place, after, sent, here, ended } = openBuild()
  facts.runnable = 4
  place()
  assert.deepEqual(await after(300), [1, 0])
  facts.runnable = 0
  assert.deepEqual(await after(300), [1, 0])
  assert.deepEqual(await after(400), [1, 1])
  here[0]?.resolve({ code: 0 })
  await after()
  assert.deepEqual([sent[0]?.signal.aborted, ended, facts.abandonedCount], [true, ['here'], 0])
})

test('cc: neither a failed job nor an error of the mesh stops a local compile', async () => {
  const { place, after, sent, here, ended } = openBuild({ idleCpusMax: 2 })
  for (const _ of [1, 2]) place()
  await after(1_000)
  sent[0]?.resolve({ ...BUILT, bytes: undefined })
  sent[1]?.reject(new Error('no root'))
  assert.deepEqual(await after(5_000), [2, 2])
  assert(here.every(({ signal }) => !signal.aborted))
  for (const run of here) run.resolve({ code: 0 })
  await after()
  assert.deepEqual(ended, ['here', 'here'])
})

test('cc: a serial build stops compiling locally while it gets consecutive remote cache hits', async () => {
  const { facts, place, after, sent, here } = openBuild()
  facts.isCached = true
  for (let at = 0; at < 20; at += 1) {
    place()
    assert.deepEqual(await after(200), [at + 1, 1])
    sent[at]?.resolve({ ...BUILT, cached: at < 19 })
    await after()
    here[0]?.reject(new Error('stopped'))
    await after()
  }
  facts.isCached = false
  place()
  assert.deepEqual(await after(), [20, 2])
})

test('cc: a long serial build occasionally compiles remotely even if all cache lookups miss', async () => {
  const { place, after, here } = openBuild()
  for (let at = 0; at < 20; at += 1) {
    place()
    assert.deepEqual(await after(200), [at < 16 ? 0 : 1, at + 1])
    here[at]?.resolve({ code: 0 })
    await after()
  }
})

test('cc: the request is cancelled when the last compile is interrupted, not before', () => {
  const { place, facts, sent, here } = openBuild()
  const callers = [new AbortController(), new AbortController()]
  for (const { signal } of callers) place(signal)
  callers[0]?.abort()
  assert.deepEqual([facts.abandonedCount, here[0]?.signal.aborted], [0, true])
  callers[1]?.abort()
  assert.deepEqual([facts.abandonedCount, sent[0]?.signal.aborted], [1, true])
})

test('cc: a job whose early output was delivered gets no local rival', async () => {
  const { facts, place, after, sent } = openBuild({ isStalled: true })
  facts.runnable = 9
  place()
  assert.deepEqual([await after(), sent[0]?.claim()], [[1, 0], true])
  facts.runnable = 0
  assert.deepEqual(await after(60_000), [1, 0])
})

test('cc: a local compile that has announced an output beats an earlier result of the mesh', async () => {
  const { place, after, sent, here, ended } = openBuild()
  place()
  assert.deepEqual(await after(60_000), [1, 1])
  assert.deepEqual([sent[0]?.claim(), here[0]?.claim()], [false, true])
  sent[0]?.resolve(BUILT)
  await after()
  here[0]?.resolve({ code: 0 })
  await after()
  assert.deepEqual(ended, ['here'])
})

test('cc: the mesh decides a compile whose local compiler was killed', async () => {
  const { place, after, sent, here, ended } = openBuild()
  place()
  const killed = { code: 1, hasCrashed: true }
  here[0]?.resolve(killed)
  assert.deepEqual([await after(60_000), ended], [[1, 1], []])
  sent[0]?.resolve(BUILT)
  await after()
  assert.deepEqual(ended, ['mesh'])
})

test('cc: a wide build feeds the workers first, and then takes its shortest waiting compile at a low priority', async () => {
  const { place, after, sent, here } = openBuild({ cpus: 1, compileCount: 5 })
  for (const sourceBytes of [100, 1_000, 50_000]) place(undefined, sourceBytes)
  sent[0]?.onRunning?.(true)
  assert.deepEqual(await after(100), [3, 0])
  for (const sourceBytes of [60_000, 70_000]) place(undefined, sourceBytes)
  assert.deepEqual([await after(100), here[0]?.isBackground], [[5, 1], true])
  assert.deepEqual(
    sent.map(({ costMs }) => Math.round(costMs?.() ?? -1)),
    [252, 0, 1013, 1166, 1318],
  )
})

test('cc: a single compile, or one beside a silent mesh, keeps its priority', async () => {
  const { state, place, after, here } = openBuild({ idleCpusMax: 2, compileCount: 1 })
  place()
  assert.deepEqual(await after(1_000), [1, 1])
  Object.assign(state, { isSilent: true, isCold: true, compileCount: 3 })
  place()
  assert.deepEqual(
    here.map(({ isBackground }) => isBackground),
    [false, false],
  )
})
