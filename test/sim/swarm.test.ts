/** Tests swarms on a simulated network: origin egress, completion time and node failures. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { IS_SAMPLE, sampleOf } from '../support/sample.ts'
import { Dice } from './dice.ts'
import { SwarmWorld, type SwarmPlan } from './swarm-world.ts'

const CHUNKS = 256
/** These stay the same in each run, since the limits below are measurements with little slack. */
const SEEDS = [1, 2].slice(0, sampleOf(2))

interface Outcome {
  readonly world: SwarmWorld
  /** Bytes sent by the origin, as a multiple of the blob size. */
  readonly egress: number
  /** Finish time of the last node, as a multiple of the single-link transfer time. */
  readonly slowest: number
  readonly stuck: number[]
}

function run(plan: SwarmPlan): Outcome {
  const world = new SwarmWorld({ chunks: CHUNKS, ...plan })
  world.run()
  const doneAtMs = world.wanting.map((node) => node.doneAtMs ?? Infinity)
  return {
    world,
    egress: world.origin.sentBytes / world.sizeBytes,
    slowest: Math.max(...doneAtMs) / world.idealMs,
    stuck: world.wanting.filter((node) => node.doneAtMs === undefined).map(({ id }) => id),
  }
}

const crowds = new Map<number, Outcome>()
/** Returns a memoized run with 16 nodes, which several tests share. */
function crowdOf(seed: number): Outcome {
  const crowd = crowds.get(seed) ?? run({ seed, nodes: 16 })
  crowds.set(seed, crowd)
  return crowd
}

function check(
  plan: SwarmPlan,
  limits: { readonly egress: number; readonly slowest: number },
  outcome = run(plan),
) {
  const { egress, slowest, stuck } = outcome
  const told = `seed ${plan.seed}, ${plan.nodes} nodes: ${egress.toFixed(3)} blobs, ${slowest.toFixed(2)} x ideal`
  assert.deepEqual(stuck, [], `${told}: stuck`)
  assert(egress <= limits.egress && slowest <= limits.slowest, told)
  return outcome
}

for (const [nodes, seeds] of [
  [1, [1]],
  [2, [1, 2]],
  [IS_SAMPLE ? 8 : 64, [1]],
] as const)
  test(`swarm: with ${nodes} downloaders, the origin sends about one copy and all finish in near-ideal time`, () => {
    for (const seed of seeds) check({ seed, nodes }, { egress: 1.1, slowest: 1.5 })
  })

test('swarm: with 16 downloaders, the origin sends about one copy and all finish in near-ideal time', () => {
  for (const seed of SEEDS) check({ seed, nodes: 16 }, { egress: 1.1, slowest: 1.5 }, crowdOf(seed))
})

test('swarm: late arrivals download from their peers', () => {
  for (const seed of SEEDS)
    check({ seed, nodes: 16, arrivalMs: 8_000 }, { egress: 1.1, slowest: 3 })
})

test('swarm: if a quarter of the nodes die midway, the rest finish with little overhead', () => {
  for (const seed of SEEDS) {
    const dice = new Dice(seed)
    const nodes = 16
    const doomed = Array.from({ length: nodes / 4 }, (_, at) => ({
      id: 1 + 4 * at + dice.between(0, 3),
      part: 0.3 + 0.4 * dice.fraction(),
    }))
    const { world } = check(
      {
        seed,
        nodes,
        onTick(running, nowMs) {
          for (const { id, part } of doomed) {
            const node = running.nodes[id]
            if (node?.isAlive === true && nowMs > part * running.idealMs) running.kill(node)
          }
        },
      },
      { egress: 1.3, slowest: 1.95 },
    )
    assert.equal(world.wanting.length, 12)
  }
})

test('swarm: the origin may leave when it has sent each chunk once', () => {
  for (const seed of SEEDS) {
    const { world } = check(
      {
        seed,
        nodes: 16,
        onTick(running) {
          // Skip the costly check until the origin has sent a full copy.
          if (!running.origin.isAlive || running.origin.sentBytes < running.sizeBytes) return
          const shared = new Set(running.wanting.flatMap(({ core }) => [...core.have]))
          if (shared.size === CHUNKS) running.kill(running.origin)
        },
      },
      { egress: 1.1, slowest: 1.5 },
    )
    assert(!world.origin.isAlive)
  }
})

test('swarm: a chunk that all peers lack is fetched from the origin and then shared', () => {
  const holds = (): number[] =>
    Array.from({ length: CHUNKS }, (_, at) => at).filter((at) => at !== 77)
  for (const seed of [1, 2, 3]) {
    const { world } = check({ seed, nodes: 16, holds }, { egress: 0.03, slowest: 1 })
    assert(world.wanting.every(({ order }) => order.join() === '77'))
    // Without an origin, no node finishes and no bytes are sent.
    const orphans = run({ seed, nodes: 16, holds, hasOrigin: false })
    assert.equal(orphans.stuck.length, 16)
    assert(orphans.world.nodes.every(({ sentBytes }) => sentBytes === 0))
  }
})

test('swarm: nodes with complementary halves need no origin', () => {
  const holds = (node: number): number[] =>
    Array.from({ length: CHUNKS / 2 }, (_, at) => 2 * at + (node % 2))
  const { stuck } = run({ seed: 5, nodes: 8, holds, hasOrigin: false })
  assert.deepEqual(stuck, [])
})

test('swarm: nodes that cannot reach each other download from the origin', () => {
  for (const seed of SEEDS) {
    const { stuck, slowest, egress } = run({ seed, nodes: 2, isHidden: () => true })
    assert.deepEqual(stuck, [])
    // Each node fetches its half immediately, and the other half after a timeout.
    assert(egress > 1.9 && slowest < 4, `${egress} blobs, ${slowest}`)
  }
})

test('swarm: nodes that cannot reach each other do not wait long for a small blob', () => {
  for (const seed of SEEDS) {
    const { world } = run({ seed, nodes: 2, chunks: 32, isHidden: () => true })
    for (const { doneAtMs = Infinity } of world.wanting)
      assert(doneAtMs < 2 * world.idealMs + 1_500, `${doneAtMs} ms`)
  }
})

test('swarm: each node fetches chunks in its own random order', () => {
  const { world } = crowdOf(1)
  for (const { order, id } of world.wanting) {
    const ascending = order.filter((chunk, at) => at > 0 && chunk === (order[at - 1] ?? 0) + 1)
    assert(ascending.length < CHUNKS / 4, `node ${id}: ${ascending.length} in order`)
  }
  const firsts = new Set(world.wanting.map(({ order }) => order.slice(0, 8).join()))
  assert.equal(firsts.size, 16)
})

test('swarm: at most 5% of the received bytes are redundant', () => {
  for (const seed of SEEDS) {
    const { world } = crowdOf(seed)
    const received = world.wanting.reduce((sum, node) => sum + node.receivedBytes, 0)
    assert(received <= 1.05 * 16 * world.sizeBytes, `${received / world.sizeBytes / 16}`)
  }
})

test('swarm: the same seed gives the same run', () => {
  const [a, b] = [run({ seed: 1, nodes: 4 }), run({ seed: 1, nodes: 4 })]
  assert.deepEqual(
    a.world.nodes.map(({ order, doneAtMs }) => [order, doneAtMs]),
    b.world.nodes.map(({ order, doneAtMs }) => [order, doneAtMs]),
  )
})
