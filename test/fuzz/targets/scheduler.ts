/**
 * Fuzzes the scheduler with a malicious child or parent. Its journal records and messages must stay encodable, and
 * honest requests must finish.
 */
import assert from 'node:assert/strict'
import type { DesiredNodeState, Effect, Event } from '../../../src/scheduler/state/events.ts'
import { isAttemptLive } from '../../../src/scheduler/state/model.ts'
import { Scheduler } from '../../../src/scheduler/scheduler.ts'
import { desiredStateMessage } from '../../../src/node/coordinator/children/desired-message.ts'
import { UplinkSession } from '../../../src/node/coordinator/uplink/uplink-session.ts'
import { QUEUE_WAIT_MS_DEFAULT } from '../../../src/wire/api/api.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import type { ActionResult } from '../../../src/wire/jobs/result.ts'
import {
  NodeRpcCall,
  WorkMessage,
  type AttemptOutcome,
  type DesiredStateMessage,
  type SyncMessage,
} from '../../../src/wire/work/work-messages.ts'
import { derivation, environment, fileEntry, LINUX, peerOf } from '../../scheduler/samples.ts'
import { World, WorldNode } from '../../scheduler/world.ts'
import type { Dice } from '../../sim/dice.ts'
import { checkReplay } from '../../sim/tree/coordinator-invariants.ts'
import { BUILDER, OWNER, RESULT } from '../../wire/samples.ts'
import { hostileValue, renamed } from '../hostile.ts'
import { CALLS, CLASS, DESIRED, SYNC } from '../samples.ts'
import { cbor, machine, type Machine } from '../target.ts'

/** The full sync sample, plus one per outcome, which random mutation would otherwise rarely hit. */
const SYNCS = [
  SYNC,
  ...SYNC.finished.map((finished): SyncMessage => {
    const { type, seq, ackSeq, state, note, environments, capacity } = SYNC
    return {
      type,
      seq,
      ackSeq,
      state,
      note,
      environments,
      capacity,
      running: [],
      finished: [finished],
    }
  }),
].map((message) => encodeObject(WorkMessage, message))
const ORDERS = [encodeObject(WorkMessage, DESIRED)]
const BELOWS = CALLS.filter(({ method }) => method === 'below').map((call) =>
  encodeObject(NodeRpcCall, call),
)
const SELF = { peerId: peerOf('root'), name: 'root' }
const HOSTILE = peerOf('hostile')
/** A second identity of the malicious node. */
const ALIAS = peerOf('alias')

/** Builds the desired-state message, and checks that it can be encoded. */
function tell(desired: DesiredNodeState | undefined): DesiredStateMessage | undefined {
  if (desired === undefined) return undefined
  const message = desiredStateMessage(desired, 1, SELF, () => ({ hints: [], peers: [] }))
  encodeObject(WorkMessage, message)
  return message
}

class HonestNode extends WorldNode {
  override receive(): ReturnType<WorldNode['receive']> {
    const desired = super.receive()
    tell(desired)
    return desired
  }
}

/** A coordinator, two honest workers and one malicious node. */
class Play {
  readonly #dice: Dice
  readonly #world = new World()
  #checkedFacts = 0
  #seq = 0
  #requests = 0
  #isUp = false
  /** The job classes that were sent to the malicious node. */
  #classes: readonly string[] = []

  constructor(dice: Dice) {
    this.#dice = dice
    for (const name of ['one', 'two']) {
      const roles = ['worker', 'store'] as const
      const node = new HonestNode(this.#world, name, { roles })
      this.#world.nodes.push(node)
      node.up()
    }
  }

  run(): void {
    for (let left = this.#dice.between(3, 25); left > 0; left--) {
      this.#step()
      this.#check()
    }
    if (this.#isUp) this.#world.apply({ type: 'node-down', peerId: HOSTILE, note: 'gone' })
    this.#end()
  }

  #step(): void {
    const dice = this.#dice
    switch (dice.between(0, 9)) {
      case 0:
      case 1:
        this.#submit()
        return
      case 2:
        this.#world.pass(dice.pick([10, 500, 5_000, 30_000]))
        return
      case 3:
        dice.pick(this.#world.nodes).take()
        return
      case 4: {
        const node = dice.pick(this.#world.nodes)
        const attempt = node.attempts[0]
        if (attempt !== undefined) node.build(attempt)
        return
      }
      case 5:
        if (this.#isUp) this.#below()
        else this.#come()
        return
      default:
        if (this.#isUp) this.#sync()
        else this.#come()
    }
  }

  #submit(): void {
    const dice = this.#dice
    const derivations = Array.from({ length: dice.between(1, 4) }, (_, at) =>
      derivation(`d${at}`, {
        args: [dice.pick(['a', 'b', 'c'])],
        ...(at > 0 && dice.chance(0.5) ? { after: [`d${dice.between(0, at - 1)}`] } : {}),
        ...(dice.chance(0.2) ? { run: { verify: 2 } } : {}),
        ...(dice.chance(0.2) ? { cpusMax: 4 } : {}),
      }),
    )
    this.#world.submit(`r${++this.#requests}`, derivations)
  }

  #come(): void {
    const dice = this.#dice
    const record = {
      peerId: HOSTILE,
      name: 'hostile',
      roles: [...dice.pick([['worker'], ['worker', 'store'], []] as const)],
      addresses: [],
      http: null,
    }
    const features = dice.chance(0.5) ? ['tree', 'refuse'] : []
    const version = { mesh: '0', protocols: [], features }
    this.#world.apply({ type: 'node-up', record, version, boot: dice.pick(['1', '2']) })
    this.#isUp = true
    this.#seq = 0
  }

  /** Replacements for the IDs in samples. Attempt IDs are mostly the malicious node's own. */
  readonly #names = {
    [RESULT.attempt]: () => {
      const attempts = [...this.#world.scheduler.state.attempts.values()]
      const own = attempts.filter(({ node }) => node.peerId === HOSTILE)
      const some = own.length > 0 && this.#dice.chance(0.8) ? own : attempts
      return some.length === 0 ? RESULT.attempt : this.#dice.pick(some).id
    },
    [BUILDER.peerId]: () => this.#somebody(),
    [OWNER.peerId]: () => this.#somebody(),
    [CLASS]: () => (this.#classes.length === 0 ? CLASS : this.#dice.pick(this.#classes)),
  }

  #somebody(): string {
    return this.#dice.pick([HOSTILE, ALIAS, ...this.#world.scheduler.nodes.keys()])
  }

  #sync(): void {
    const dice = this.#dice
    const message = hostileValue(dice, SYNCS, cbor(), (bytes) =>
      decodeObject(WorkMessage, renamed(bytes, this.#names), 'sync'),
    )
    if (message?.type !== 'sync') return
    const results = new Map<string, ActionResult>()
    for (const { attempt, outcome, runner = { peerId: HOSTILE } } of message.finished)
      // The malicious node can sign results only under its own identities.
      if (outcome.kind === 'built' && [HOSTILE, ALIAS].includes(runner.peerId))
        results.set(attempt, this.#result(attempt, runner.peerId))
    // Usually report a ready state and an environment, so that the node gets jobs.
    const isUseful = dice.chance(0.7)
    const { bundle, ...rest } = message
    this.#world.apply({
      type: 'sync',
      peerId: HOSTILE,
      message: {
        ...rest,
        finished: message.finished.map((one) => ({ ...one, outcome: this.#worded(one.outcome) })),
        ...(bundle === undefined || dice.chance(0.5) ? {} : { bundle }),
        seq: ++this.#seq,
        ...(isUseful ? { environments: [environment()], state: 'ready' } : {}),
      },
      results,
    })
    const { scheduler, syncedSeq } = this.#world
    const told = tell(scheduler.desiredOf(HOSTILE, syncedSeq, this.#seq))
    this.#classes = told?.classes?.map(({ key }) => key) ?? this.#classes
  }

  /** Sometimes sets a maximum-length message, which code that adds a prefix must truncate. */
  #worded(outcome: AttemptOutcome): AttemptOutcome {
    if (!('message' in outcome) || this.#dice.chance(0.8)) return outcome
    const message = 'x'.repeat(this.#dice.between(0, 1)) + '🎉'.repeat(2047)
    return { ...outcome, message }
  }

  /** Returns a forged result. The runner signs it itself, so any field may be false. */
  #result(id: string, peerId: string): ActionResult {
    const dice = this.#dice
    const attempt = this.#world.scheduler.state.attempts.get(id)
    const { outputs = ['out'] } = attempt?.job.resolved ?? {}
    const made = outputs.map((name) => [name, fileEntry(dice.pick(['x', 'y']))] as const)
    return {
      ...RESULT,
      ...(attempt === undefined || dice.chance(0.1)
        ? {}
        : { action: attempt.action, jobKey: attempt.job.key, userland: attempt.userland }),
      attempt: id,
      outputs: dice.chance(0.9) ? Object.fromEntries(made) : RESULT.outputs,
      usage: dice.pick([RESULT.usage, { wallMs: 0, cpuMs: 0, maxRssBytes: 0 }, HUGE_USAGE]),
      builder: { peerId, name: 'hostile', system: LINUX, isolation: 'namespace' },
    }
  }

  #below(): void {
    const call = hostileValue(this.#dice, BELOWS, cbor(), (bytes) =>
      decodeObject(NodeRpcCall, renamed(bytes, this.#names), 'below'),
    )
    if (call?.method === 'below') this.#world.apply({ type: 'below', peerId: HOSTILE, below: call })
  }

  #check(): void {
    const { facts, scheduler } = this.#world
    for (; this.#checkedFacts < facts.length; this.#checkedFacts++)
      encodeObject(JournalRecord, facts[this.#checkedFacts] ?? assert.fail())
    for (const { peerId, record, attempts, allocated, relayed } of scheduler.nodes.values()) {
      assert.equal(relayed.size, 0)
      const cpus = [...attempts].reduce((sum, { allotted }) => sum + allotted, 0)
      assert.equal(allocated.cpus, cpus, `${record.name} has other processors allocated`)
      if (peerId !== HOSTILE) assert(allocated.cpus <= 4, `${record.name} has more than it has`)
    }
    for (const jobs of scheduler.state.openJobs.values())
      for (const job of jobs) {
        const runners = job.attempts
          .filter((attempt) => isAttemptLive(attempt) && attempt.node.peerId !== HOSTILE)
          .map(({ node }) => node.peerId)
        assert.equal(new Set(runners).size, runners.length, `${job.id} runs twice on one node`)
      }
  }

  /** Lists the unfinished steps and why they wait. */
  #waiting(): string {
    const { scheduler, nowMs } = this.#world
    const open = [...scheduler.state.steps.values()].filter(({ phase }) => phase === 'open')
    return open
      .map((step) => `${step.id} waits: ${scheduler.explainer.reasonOf(step, nowMs)?.text}`)
      .join('; ')
  }

  /** Checks that all requests finish without the malicious node, and that the journal replays correctly. */
  #end(): void {
    const { scheduler, facts } = this.#world
    const isOpen = (): boolean =>
      [...scheduler.state.requests.values()].some(({ state }) => state === 'active')
    for (let rounds = 0; isOpen(); rounds++) {
      assert(rounds < 50, `honest nodes are there, and yet ${this.#waiting()}`)
      this.#world.buildAll()
      while (this.#world.copies.length > 0) this.#world.copied()
      this.#world.pass(10_000)
      // Jobs bound to the malicious node's userland end only at the wait limit.
      if (rounds === 20) this.#world.nowMs += QUEUE_WAIT_MS_DEFAULT
      this.#check()
    }
    checkReplay({ check: (isSo, message) => assert(isSo, message) }, scheduler, facts)
  }
}

const HUGE_USAGE = {
  wallMs: Number.MAX_SAFE_INTEGER,
  cpuMs: Number.MAX_SAFE_INTEGER,
  maxRssBytes: Number.MAX_SAFE_INTEGER,
}

/** Fuzzes a relay that has a malicious parent and an honest child. */
function playOrders(dice: Dice): void {
  const selfId = peerOf('middle')
  const parentId = peerOf('parent')
  const scheduler = new Scheduler({ selfId, providersOf: () => [], hasParents: true })
  let nowMs = 1_000
  const take = (effects: readonly Effect[]): void => {
    for (const effect of effects)
      if (effect.type === 'fact') encodeObject(JournalRecord, effect.fact)
  }
  const apply = (event: Event): void =>
    take(scheduler.apply(event, { nowMs, wallMs: 1e9 + nowMs, ownBlobBytes: 0 }))
  take(scheduler.recover({ nowMs, wallMs: 1e9, ownBlobBytes: 0 }))
  apply({ type: 'uplink-up', peerId: parentId, boot: '1' })
  const session = new UplinkSession(scheduler, selfId, parentId)
  const child = peerOf('child')
  const record = { peerId: child, name: 'child', roles: [], addresses: [], http: null }
  apply({
    type: 'node-up',
    record,
    version: { mesh: '0', protocols: [] },
    boot: '1',
  })
  for (let seq = 1; seq < dice.between(3, 20); seq++) {
    const message = hostileValue(dice, ORDERS, cbor(), (bytes) =>
      decodeObject(WorkMessage, bytes, 'orders'),
    )
    if (message?.type === 'desired') {
      const heard = session.take({ ...message, seq: dice.chance(0.9) ? seq : message.seq }, nowMs)
      if (heard.kind === 'orders') apply(heard.event)
    }
    const sync = hostileValue(dice, SYNCS, cbor(), (bytes) =>
      decodeObject(WorkMessage, bytes, 'sync'),
    )
    if (sync?.type === 'sync' && dice.chance(0.5))
      apply({ type: 'sync', peerId: child, message: { ...sync, seq }, results: new Map() })
    nowMs += dice.pick([0, 100, 3_000, 30_000])
    apply({ type: 'tick' })
    tell(scheduler.desiredOf(child, scheduler.state.factSeq, seq))
    const up = session.sync(nowMs)
    if (up !== undefined) encodeObject(WorkMessage, up)
    const below = session.below()
    if (below !== undefined) {
      encodeObject(NodeRpcCall, {
        method: 'below',
        isWhole: below.isWhole,
        added: [...below.added],
        gone: [...below.gone],
      })
      session.toldBelow(below)
    }
    assert([...scheduler.relayed].length <= 4096)
  }
}

export const SCHEDULER: readonly Machine[] = [
  machine('scheduler-nodes', (dice) => new Play(dice).run(), { testIterations: 12 }),
  machine('scheduler-orders', playOrders, { testIterations: 20 }),
]
