/** Random histories in which nodes forge results and are revoked later. No forged result may survive. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobKey } from '../../src/wire/jobs/derivation.ts'
import { resolveDerivation } from '../../src/wire/jobs/derivation-fields.ts'
import type { Request } from '../../src/scheduler/state/model.ts'
import { Dice } from '../sim/dice.ts'
import { derivation, requestId } from './samples.ts'
import { revoke } from './revocations.ts'
import { broken, missing, World, type WorldNode } from './world.ts'
import { sampleOf, seedsOf } from '../support/sample.ts'

const SEEDS = sampleOf(20)
const STEPS = 90
const REQUESTS_MAX = 8

/** Jobs with equal arguments and inputs are shared between requests. */
const graphOf = (own: string) => [
  derivation('a'),
  derivation('b', { after: ['a'], run: { retries: 20 } }),
  derivation('c', { after: ['a'], args: [own], run: { retries: 20 } }),
  derivation('d', { after: ['b', 'c'], run: { retries: 20, verify: own === 'one' ? 2 : 1 } }),
  derivation('e', { after: ['b'], run: { retries: 20 } }),
]
const OWN = ['one', 'two'] as const

/** The correct outputs of each graph. */
const HONEST = new Map(
  OWN.map((own) => {
    const world = new World()
    for (const name of ['n1', 'n2']) world.node(name, { cpus: 8 })
    const { steps } = world.submit('r', graphOf(own))
    for (let round = 0; round < 9; round += 1) {
      world.buildAll()
      world.pass(1_000)
    }
    return [own, new Map([...steps].map(([name, { outputs }]) => [name, outputs]))]
  }),
)

class Play {
  readonly world = new World()
  readonly #dice: Dice
  readonly #seed: number
  /** Wall time at which each node began to forge results. */
  readonly #liars = new Map<WorldNode, number>()
  readonly #revoked = new Map<string, number>()
  readonly #requests = new Map<string, (typeof OWN)[number]>()
  #nodeCount = 0

  constructor(seed: number) {
    this.#seed = seed
    this.#dice = new Dice(seed)
    for (let count = 0; count < 4; count += 1) this.#join()
  }

  #join(): void {
    this.#nodeCount += 1
    this.world.node(`n${this.#nodeCount}`, { cpus: 2 })
  }

  get #members(): WorldNode[] {
    return this.world.nodes.filter(({ peerId }) => !this.#revoked.has(peerId))
  }

  step(): void {
    const dice = this.#dice
    const { world } = this
    const node = dice.pick(this.#members)
    const [attempt] = node.isConnected ? node.attempts : []
    switch (dice.between(0, 12)) {
      case 0:
        if (this.#requests.size < REQUESTS_MAX) this.#submit()
        break
      case 1:
        if (this.#liars.size < 2 && !this.#liars.has(node))
          this.#liars.set(node, world.eventTime.wallMs)
        break
      case 2: {
        const liar = this.#members.find((member) => this.#liars.has(member))
        if (liar !== undefined && dice.chance(0.5)) this.#revoke(liar)
        break
      }
      case 3:
        if (attempt !== undefined) node.finish(broken, attempt)
        break
      case 4: {
        const grant = attempt === undefined ? undefined : node.running.get(attempt)
        if (attempt !== undefined && grant !== undefined && grant.action.inputs.length > 0)
          node.finish(missing(grant, 'in0'), attempt)
        break
      }
      case 5:
        if (node.isConnected) node.down()
        else node.up()
        break
      case 6:
        this.#restart()
        break
      case 7: {
        const name = dice.pick([...this.#requests.keys(), 'r0'])
        world.apply({ type: 'lost', request: requestId(name), derivation: dice.pick(['d', 'e']) })
        break
      }
      default:
        if (dice.chance(0.3)) world.pass(dice.between(0, 5_000))
        if (attempt !== undefined && node.running.has(attempt)) this.#build(node, attempt)
    }
    for (const member of this.#members) if (member.isConnected) member.take()
    this.check()
  }

  #submit(): void {
    const name = `r${this.#requests.size}`
    const own = this.#dice.pick(OWN)
    this.#requests.set(name, own)
    this.world.submit(name, graphOf(own), { keepGoing: this.#dice.chance(0.5) })
  }

  #build(node: WorldNode, attempt: string): void {
    const isLie = this.#liars.has(node) && this.#dice.chance(0.7)
    node.build(attempt, isLie ? `lie ${this.#dice.between(0, 3)}` : undefined)
  }

  /** Revokes the node as of the time when it began to forge results. */
  #revoke(node: WorldNode): void {
    const sinceWall = this.#liars.get(node) ?? 0
    this.#liars.delete(node)
    this.#revoked.set(node.peerId, sinceWall)
    revoke(this.world, node, { sinceWall, rebuild: this.#dice.chance(0.5) })
    this.#join()
  }

  #restart(): void {
    const connected = this.#members.filter(({ isConnected }) => isConnected)
    this.world.restart()
    for (const node of connected) node.up()
  }

  /** Asserts that no active request uses a result or a vote of a revoked node. */
  check(): void {
    for (const request of this.world.scheduler.state.requests.values())
      if (request.state === 'active') this.#check(request)
  }

  #check({ wire, steps }: Request): void {
    for (const { id, phase, builtBy, job } of steps.values()) {
      const where = `seed ${this.#seed}: ${id} of ${wire.graph.name}`
      const votes = phase === 'open' ? (job?.votes ?? []) : []
      for (const { node, atWall = 0 } of votes)
        assert(atWall < (this.#revoked.get(node.peerId) ?? Infinity), `${where} has its vote`)
      for (const { by, atWall } of phase === 'done' ? builtBy : [])
        assert(atWall < (this.#revoked.get(by) ?? Infinity), `${where} is a revoked node's`)
    }
  }

  /** Revokes all dishonest nodes and builds all requests to completion. */
  finish(): void {
    const { world } = this
    for (const liar of [...this.#liars.keys()]) this.#revoke(liar)
    for (const node of this.#members) if (!node.isConnected) node.up()
    // Also rebuild requests that finished before the revocation.
    for (const [peerId, sinceWall] of this.#revoked)
      revoke(world, { peerId, name: 'liar' }, { sinceWall, rebuild: true })
    for (let round = 0; round < 60 && !this.#isDone; round += 1) {
      for (const name of this.#requests.keys()) {
        const target = { request: requestId(name), derivation: undefined }
        if (world.request(name).state !== 'active')
          world.apply({ type: 'lever', lever: { kind: 'retry', target, rebind: false }, by: 'bob' })
      }
      for (const node of this.#members)
        for (const id of node.attempts) if (node.running.has(id)) node.build(id)
      world.pass(5_000)
    }
    this.check()
    for (const [name, own] of this.#requests) {
      const request = world.request(name)
      assert.equal(request.state, 'done', `seed ${this.#seed}: ${name}`)
      for (const step of request.steps.values()) {
        const where = `seed ${this.#seed}: ${step.derivation.name} of ${name}`
        assert.deepEqual(step.outputs, HONEST.get(own)?.get(step.derivation.name), where)
        const resolved = resolveDerivation(
          step.derivation,
          (from, output) => request.steps.get(from)?.outputs?.[output],
        )
        assert(resolved !== undefined)
        assert.equal(step.key, jobKey(resolved), where)
      }
    }
  }

  get #isDone(): boolean {
    return [...this.#requests.keys()].every((name) => this.world.request(name).state === 'done')
  }
}

test(`distrust: no forged result of a revoked node survives in ${SEEDS} random histories`, () => {
  for (const seed of seedsOf(SEEDS)) {
    const play = new Play(seed)
    for (let step = 0; step < STEPS; step += 1) play.step()
    play.finish()
  }
})
