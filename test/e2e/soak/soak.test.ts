/**
 * Builds go on, without a fallback, while several times the disks' size passes through the stores. `.ci/release soak`
 * sets MESH_SOAK_PASSES and MESH_SOAK_DISK_MIB, also measures CPU time, and writes bench/results/soak.json. @root
 */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { diskBytesOf } from '../../../src/base/blocks.ts'
import { circumstances, withEarlier, writeResults } from '../../../bench/report.ts'
import { compared, figure, mean, type Figure, type Figures } from '../../../bench/subject.ts'
import { statOf, TICKS_PER_SECOND } from '../../../src/proc/process-stat.ts'
import { Storage } from '../../../src/wire/blobs/storage.ts'
import { lacks } from '../../support/needs.ts'
import { Bazel } from '../bazel/bazel.ts'
import { order } from '../caches/cache-client.ts'
import { projectDirectory } from '../compiles.ts'
import { HOSTS, MIB, openFarm, STORE_SHARE, type Farm, type Host } from './farm.ts'
import { bazelBuild, graph, make, namedCache } from './workloads.ts'

const IS_LONG = 'MESH_SOAK_PASSES' in process.env
const PASSES = Number(process.env['MESH_SOAK_PASSES'] ?? 1.25)
const DISK_BYTES = Number(process.env['MESH_SOAK_DISK_MIB'] ?? 256) * MIB
/** What each of the four workloads adds in a round. The worker gets that of three. */
const BYTES = DISK_BYTES / 36
const ROUNDS = Math.ceil((PASSES * DISK_BYTES) / (3 * BYTES))
const COMPILES = IS_LONG ? 10 : 4
const WORKING_SET = { seed: 0, count: 24, bytes: (DISK_BYTES * STORE_SHARE) / 2 }
const options = { skip: lacks('bash', 'gcc', 'make', 'bazel') }

const sumOf = (values: readonly number[]) => values.reduce((sum, value) => sum + value, 0)

type Samples = readonly Record<string, number>[]

/** Compares the means of two series: of their sums, and of each part that reaches `least`. */
function compareParts(
  name: string,
  [samples, baseline]: readonly [Samples, Samples],
  { unit, scale = 1, least = 0 }: { unit: string; scale?: number; least?: number },
): Figures {
  const compare = (pick: (sample: Samples[number]) => number): Figure =>
    compared(mean(samples.map(pick)) / scale, unit, mean(baseline.map(pick)) / scale)
  const parts = Object.keys(samples.at(-1) ?? {})
    .map((part) => [`${name}: ${part}`, compare((sample) => sample[part] ?? 0)] as const)
    .filter(([, { value }]) => value >= least)
  return { [name]: compare((sample) => sumOf(Object.values(sample))), ...Object.fromEntries(parts) }
}

/** Compares the sizes in the last tenth of the run with those in the fifth. */
function growthOf(name: string, samples: Samples): Figures {
  const tenth = (from: number) =>
    samples.slice(from * samples.length, (from + 0.1) * samples.length)
  return compareParts(name, [tenth(0.9), tenth(0.4)], { unit: 'MiB', scale: MIB, least: 1 })
}

function show(t: TestContext, figures: Figures): void {
  for (const [name, { value, unit, ratio }] of Object.entries(figures))
    t.diagnostic(`${name}: ${value} ${unit}${ratio === undefined ? '' : `, ratio ${ratio}`}`)
}

function record(setUp: string, measured: ReturnType<typeof circumstances>, figures: Figures): void {
  const named = Object.entries(figures).map(([name, one]) => [`${setUp}: ${name}`, one] as const)
  const all = withEarlier('soak', Object.fromEntries(named))
  writeResults('soak', { subject: 'soak', ...measured, ...all })
}

/** Compares the CPU time of equal builds on a full and an empty farm. Both start anew, and take turns. */
async function compareCpuTime(t: TestContext, full: Farm, directory: string): Promise<Figures> {
  await using empty = await openFarm(t, { diskBytes: 8 * DISK_BYTES, hasQuota: false })
  await full.restart()
  const samples = new Map([full, empty].map((farm): [Farm, Samples[number][]] => [farm, []]))
  for (let seed = 1; seed <= 30; seed++)
    for (const farm of seed % 2 === 0 ? [full, empty] : [empty, full]) {
      const now = (): Samples[number] => ({
        ...farm.cpuSeconds(),
        clients: (statOf(process.pid)?.cpuTicks ?? 0) / TICKS_PER_SECOND,
      })
      const before = seed > 2 ? now() : undefined
      await make(farm, directory, { seed: -seed, count: COMPILES, bytes: BYTES })
      if (before === undefined) continue
      const used = Object.entries(now()).map(
        ([part, sum]) => [part, sum - (before[part] ?? 0)] as const,
      )
      samples.get(farm)?.push(Object.fromEntries(used))
    }
  const series = [samples.get(full) ?? [], samples.get(empty) ?? []] as const
  return compareParts('CPU time of a build', series, { unit: 's' })
}

for (const setUp of IS_LONG ? ['defaults', 'quotas'] : ['defaults'])
  test(`soak: ${PASSES} times the disks' size, with ${setUp}`, options, async (t) => {
    if (process.getuid?.() !== 0) return t.skip('small disks cannot be mounted here: run as root')
    const measured = circumstances()
    await using farm = await openFarm(t, { diskBytes: DISK_BYTES, hasQuota: setUp === 'quotas' })
    const { mesh, nodes, desk } = farm
    using project = projectDirectory()
    const [fresh, old] = [join(project.path, 'fresh'), join(project.path, 'old')]
    await using bazel = new Bazel(join(project.path, 'bazel'), nodes.laptop)
    await order(nodes.root, 'caches/main', {})
    const pinned = randomBytes(100_000).toString('hex')
    desk.write('pinned', pinned)
    const cid = (await desk.mesh('put', 'pinned')).stdout.trim()
    for (const name of HOSTS) assert.equal((await mesh.mesh(nodes[name], ['pin', cid])).code, 0)
    await make(farm, old, WORKING_SET)

    let seed = 0
    /** Returns the outcomes of the new compiles and of the working set. */
    const runRound = async () => {
      seed++
      const [compiled] = await Promise.all([
        make(farm, fresh, { seed, count: COMPILES, bytes: BYTES }),
        graph(farm, BYTES),
        bazelBuild(bazel, seed, BYTES),
        namedCache(farm, seed, BYTES),
      ])
      return [compiled, await make(farm, old, WORKING_SET)] as const
    }
    const runCalmRound = async (): Promise<number> => {
      const [compiled, again] = await runRound()
      assert.equal(compiled.remote, COMPILES, `round ${seed}: ${compiled.stderr}`)
      assert.equal(again.local, 0, `round ${seed}: ${again.stderr}`)
      return again.remoteHit
    }
    const samples: ReturnType<Farm['sample']>[] = []
    let hitCount = 0
    while (samples.length < ROUNDS) {
      hitCount += await runCalmRound()
      samples.push(farm.sample())
      if (IS_LONG && seed % 10 === 0) console.error(`round ${seed} of ${ROUNDS}`)
    }
    const hitShare = hitCount / (ROUNDS * WORKING_SET.count)
    const figures: Figures = {
      'new compiles, all on the worker': figure(ROUNDS * COMPILES, ''),
      'hits of the working set': figure(100 * hitShare, '%'),
      ...Object.fromEntries(
        HOSTS.map((name) => [
          `evicted by the ${name}`,
          figure(farm.evictedBytes(name) / MIB, 'MiB'),
        ]),
      ),
      ...growthOf(
        'memory',
        samples.map(({ memory }) => memory),
      ),
      ...growthOf(
        'files outside the store',
        samples.map(({ files }) => files),
      ),
    }
    show(t, figures)
    // On the disks of the short run, the compiler takes another quarter of the store.
    assert(hitShare >= (IS_LONG ? 0.95 : 0.5), `${hitCount} hits`)
    for (const name of ['root', 'worker'] as const)
      assert(farm.evictedBytes(name) > (PASSES - 1) * DISK_BYTES, name)

    for (const name of ['worker', 'root'] satisfies Host[]) {
      const node = { isBack: false }
      const killing = farm.killWhileEvicting(name).finally(() => (node.isBack = true))
      while (!node.isBack) await runRound()
      await killing
      await desk.untilReady('worker', 'laptop')
    }
    await runCalmRound()
    for (const name of HOSTS) {
      const { space, classes } = Storage.parse(await order(nodes[name], 'storage'))
      assert.deepEqual(
        [space.state, classes.pinned.bytes],
        ['ok', diskBytesOf(pinned.length)],
        name,
      )
      assert((await mesh.mesh(nodes[name], ['cat', cid])).stdout === pinned, name)
    }
    if (!IS_LONG) return
    const cpuTime = await compareCpuTime(t, farm, fresh)
    show(t, cpuTime)
    record(setUp, measured, { ...figures, ...cpuTime })
  })
