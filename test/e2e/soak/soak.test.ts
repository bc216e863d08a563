/**
 * Builds go on, without a fallback, while several times the disks' size passes through the stores. `npm run test:soak`
 * sets MESH_SOAK_PASSES and MESH_SOAK_DISK_MIB, and also measures CPU time. @root
 */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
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
const options = { skip: lacks('bash', 'gcc', 'make', 'bazel'), timeout: ROUNDS * 60_000 }

const sumOf = (values: readonly number[]) => values.reduce((sum, value) => sum + value, 0)

/** Compares the means of the last tenth of the samples with those of the fifth tenth. */
function describeGrowth(samples: readonly Record<string, number>[]): string {
  const meansOf = (pick: (sample: Record<string, number>) => number) =>
    [0.4, 0.9].map((from) => {
      const some = samples.slice(from * samples.length, (from + 0.1) * samples.length)
      return sumOf(some.map(pick)) / some.length / MIB
    })
  const [before = 0, after = 0] = meansOf((sample) => sumOf(Object.values(sample)))
  const parts = Object.keys(samples.at(-1) ?? {}).flatMap((name) => {
    const means = meansOf((sample) => sample[name] ?? 0)
    return Math.max(...means) < 1
      ? []
      : `${name} ${means.map((mib) => mib.toFixed(1)).join(' to ')}`
  })
  return `${(after / before).toFixed(2)} (MiB: ${parts.join(', ')})`
}

/** Returns the CPU time of equal builds on two farms, as a ratio. Both start anew, and take turns. */
async function cpuRatio(t: TestContext, full: Farm, directory: string): Promise<number> {
  await using empty = await openFarm(t, { diskBytes: 8 * DISK_BYTES, hasQuota: false })
  await full.restart()
  const seconds = new Map<Farm, number>()
  for (let seed = 1; seed <= 30; seed++)
    for (const farm of seed % 2 === 0 ? [full, empty] : [empty, full]) {
      const now = () => farm.cpuSeconds() + (statOf(process.pid)?.cpuTicks ?? 0) / TICKS_PER_SECOND
      const before = seed > 2 ? now() : undefined
      await make(farm, directory, { seed: -seed, count: COMPILES, bytes: BYTES })
      if (before !== undefined) seconds.set(farm, (seconds.get(farm) ?? 0) + now() - before)
    }
  return (seconds.get(full) ?? NaN) / (seconds.get(empty) ?? NaN)
}

for (const hasQuota of IS_LONG ? [false, true] : [false])
  test(
    `soak: ${PASSES} times the disks' size, with ${hasQuota ? 'quotas' : 'defaults'}`,
    options,
    async (t) => {
      if (process.getuid?.() !== 0) return t.skip('small disks cannot be mounted here: run as root')
      await using farm = await openFarm(t, { diskBytes: DISK_BYTES, hasQuota })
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
      t.diagnostic(`hits of the working set: ${(100 * hitShare).toFixed(1)} %`)
      t.diagnostic(
        `evicted MiB: ${HOSTS.map((name) => `${name} ${Math.round(farm.evictedBytes(name) / MIB)}`).join(', ')}`,
      )
      for (const kind of ['memory', 'files'] as const)
        t.diagnostic(
          `${kind}, last tenth ÷ fifth: ${describeGrowth(samples.map((one) => one[kind]))}`,
        )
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
        assert.deepEqual([space.state, classes.pinned.bytes], ['ok', pinned.length], name)
        assert((await mesh.mesh(nodes[name], ['cat', cid])).stdout === pinned, name)
      }
      if (IS_LONG)
        t.diagnostic(
          `CPU time of a build, full ÷ empty: ${(await cpuRatio(t, farm, fresh)).toFixed(2)}`,
        )
    },
  )
