/**
 * Replaces every node in a seeded order under load, and kills keepers in between, also while copies are pending.
 * MESH_TEST_SEED and MESH_STORM_ROUNDS vary it.
 */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { test } from 'node:test'
import { Status } from '../../src/wire/api/api.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { throwAway } from '../e2e/bucket/bucket-mesh.ts'
import { CacheClient, makeToken, order, untilReplicas } from '../e2e/caches/cache-client.ts'
import { checked } from '../e2e/departures.ts'
import { openMesh, until, type Daemon, type Desk } from '../e2e/meshes.ts'
import { printed } from '../e2e/roots/several-roots.ts'
import { startEtcd } from '../support/etcd.ts'
import { FIRST_SEED } from '../support/sample.ts'
import { Farm, LACKS_TOOLS } from './farm.ts'

const SEED = String(FIRST_SEED + 1)
const ROUNDS = Number(process.env['MESH_STORM_ROUNDS'] ?? 2)
const KILLS_PER_ROUND = 2
const COPIED_MS_MAX = 300_000
/** Under load, a moment without waiting copies may never come. After this wait, the load pauses until it does. */
const LOADED_MS_MAX = 20_000
const WRITES_PER_JOB = 5

const shuffled = <T>(items: readonly T[], salt: string): T[] =>
  items
    .map((item, at) => ({ item, rank: sha256(`${SEED} ${salt} ${at}`) }))
    .toSorted((a, b) => a.rank.localeCompare(b.rank))
    .map(({ item }) => item)

const storesOf = ({ nodes }: Farm): Daemon[] =>
  [...nodes].flatMap(([node, role]) => (role === 'store' ? node : []))

/** The output is random, so a rebuild cannot pass for a hit. */
async function runJob(desk: Desk, number: number): Promise<string> {
  desk.write(
    'job.mesh.toml',
    `mesh = 1
[derivation.id]
builder = "/bin/sh"
args = ["-c", "mkdir $out; cat /proc/sys/kernel/random/uuid > $out/id # ${number}"]
sealed = false
`,
  )
  await printed(desk, 'submit', 'job.mesh.toml')
  return desk.read('result/id/id')
}

/** The load waits for `opened` before each job. */
interface Gate {
  opened: Promise<void>
}

/** Two copies survive one loss at a time, so a kill waits until the mesh reports that it has both. */
async function killKeeper(farm: Farm, salt: string, gate: Gate): Promise<string> {
  const stores = storesOf(farm)
  await untilReplicas(await farm.roots.leader(), ...stores.map(({ name }) => name).toSorted())
  const desk = await farm.atLeader()
  const started = performance.now()
  const copied = Promise.withResolvers<void>()
  const pause = setTimeout(() => {
    gate.opened = copied.promise
  }, LOADED_MS_MAX)
  await until(
    'all copies',
    async () => (await desk.ask(Status, '/api/status'))?.copies?.waiting === 0 || undefined,
    COPIED_MS_MAX,
  ).finally(() => {
    clearTimeout(pause)
    copied.resolve()
  })
  const waitedSeconds = (performance.now() - started) / 1000
  const [victim = assert.fail('no keeper runs')] = shuffled(stores, salt)
  farm.nodes.delete(victim)
  await throwAway(victim)
  await farm.add('store')
  return `${victim.name} after ${waitedSeconds.toFixed(1)} s of waiting for copies`
}

/**
 * Kills a keeper whose check has passed once new copies are pending, and then its replacement, which is still copying.
 * `doomed` gets each of them as soon as the mesh no longer vouches for the cache writes that it accepts.
 */
async function killWhileCopying(farm: Farm, salt: string, doomed: Set<Daemon>): Promise<string> {
  const desk = await farm.atLeader()
  const stores = storesOf(farm)
  await untilReplicas(await farm.roots.leader(), ...stores.map(({ name }) => name).toSorted())
  const kill = async (node: Daemon): Promise<string> => {
    const waiting = await until(
      'pending copies',
      async () => (await desk.ask(Status, '/api/status'))?.copies?.waiting || undefined,
      COPIED_MS_MAX,
    )
    farm.nodes.delete(node)
    await throwAway(node)
    return `${node.name} with ${waiting} pending copies`
  }
  const [victim = assert.fail('no keeper runs')] = shuffled(stores, salt)
  doomed.add(victim)
  const check = await checked(desk, victim.name, '--hand-over')
  assert(check.isSafe, JSON.stringify(check))
  const killed = [
    await kill(victim),
    await kill(await farm.add('store', (node) => doomed.add(node))),
  ]
  await farm.add('store')
  return killed.join(' and ')
}

test(
  `replacement storm: no data is lost when all nodes are replaced under load (seed ${SEED})`,
  { skip: LACKS_TOOLS },
  async (t) => {
    await using mesh = await openMesh(t)
    await using etcd = await startEtcd(mesh.directory)
    const farm = new Farm(mesh)
    await farm.start(etcd.urls)
    const root = await farm.roots.leader()
    await order(root, 'caches/main', {})
    const { text: token } = await makeToken(root, { name: 'ci', mayWrite: true })
    const cacheAt = (salt: string): CacheClient =>
      new CacheClient(shuffled(storesOf(farm), salt)[0]?.file.http, { token })
    const first = await farm.build()
    const client = await farm.add('client')
    const results: string[] = []
    const keys: string[] = []
    const doomed = new Set<Daemon>()
    const unconfirmed: string[] = []
    const gate = { opened: Promise.resolve() }
    const over = new AbortController()

    const load = async (desk: Desk): Promise<void> => {
      while (!over.signal.aborted) {
        await gate.opened
        results.push(await runJob(desk, results.length))
        for (const key of Array.from({ length: WRITES_PER_JOB }, () => randomUUID())) {
          const [node = assert.fail('no keeper runs')] = shuffled(
            storesOf(farm),
            String(keys.length + unconfirmed.length),
          )
          // A write to an endpoint that is being killed fails, and does not count.
          const status = await new CacheClient(node.file.http, { token })
            .put(key, key)
            .catch(() => 0)
          if (status === 200) (doomed.has(node) ? unconfirmed : keys).push(key)
        }
      }
    }
    const storm = async (): Promise<void> => {
      for (let round = 0; round < ROUNDS; round++) {
        const others = [...farm.nodes].flatMap(([node, role]) =>
          role === 'root' || role === 'worker' ? node : [],
        )
        const kills = Array.from({ length: KILLS_PER_ROUND }, () => 'kill' as const)
        for (const [at, step] of shuffled(
          [...others, ...kills, 'kill early', 'store', 'store'] as const,
          String(round),
        ).entries()) {
          over.signal.throwIfAborted()
          if (step === 'kill')
            t.diagnostic(`killed ${await killKeeper(farm, `${round} ${at}`, gate)}`)
          else if (step === 'kill early')
            t.diagnostic(`killed ${await killWhileCopying(farm, `${round} ${at}`, doomed)}`)
          else {
            const node =
              step === 'store' ? (storesOf(farm)[0] ?? assert.fail('no keeper runs')) : step
            await farm.replace(node)
            t.diagnostic(`replaced ${node.name} after ${results.length} jobs`)
          }
        }
      }
    }
    await Promise.all(
      [load(mesh.desk(client)), storm()].map((task) => task.finally(() => over.abort())),
    )
    farm.nodes.delete(client)
    await throwAway(client)

    t.diagnostic(`${results.length} jobs and ${keys.length} cache writes were confirmed`)
    assert(results.length > 0 && keys.length > 0)
    const desk = mesh.desk(await farm.add('client'))
    const lost: string[] = []
    for (const [at, key] of keys.entries())
      if ((await cacheAt(key).get(key)) !== key) lost.push(`write ${at}`)
    for (const [at, result] of results.entries())
      if ((await runJob(desk, at)) !== result) lost.push(`job ${at}`)
    assert.deepEqual(lost, [])
    let keptCount = 0
    for (const key of unconfirmed) if ((await cacheAt(key).get(key)) === key) keptCount += 1
    t.diagnostic(`${keptCount} of ${unconfirmed.length} unconfirmed cache writes were kept too`)
    await farm.assertOnlyHits(first)
  },
)
