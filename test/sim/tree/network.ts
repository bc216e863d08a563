/**
 * The network of a simulated tree. Links are ordered like TCP and can break at any time. During a one-way or two-way
 * partition, messages are delayed or lost with their link. Each end notices a break independently. In a simulation with
 * losses, reports and desired states may also arrive twice.
 */
import type { Machine } from './machine.ts'
import type { Message } from './messages.ts'
import type { TreeWorld } from './world.ts'

/** Idle timeout of a link, as in `src/node/links/peer-link.ts`. */
const SILENCE_MS = 30_000
/** Dial timeout, as in `src/node/links/parents.ts`. */
const DIAL_MS_MAX = 15_000

export interface EndHandlers {
  onMessage(message: Message): void
  onClosed(reason: string): void
}

/** One of the two ends of a link. */
export class LinkEnd {
  readonly #link: Link
  readonly owner: Machine
  readonly remote: Machine
  /** The remote's peer id at connection time. The machine may later get a new identity. */
  readonly remoteId: string
  handlers: EndHandlers | undefined
  isOpen = true
  lastHeardMs: number

  constructor(link: Link, owner: Machine, remote: Machine, nowMs: number) {
    this.#link = link
    this.owner = owner
    this.remote = remote
    this.remoteId = remote.peerId
    this.lastHeardMs = nowMs
  }

  send(message: Message): void {
    if (this.isOpen) this.#link.put(this, message)
  }

  /** Closes this end. The other end is notified after all earlier messages. */
  close(reason: string): void {
    if (!this.isOpen) return
    this.#link.put(this, undefined)
    this.shut(reason)
  }

  /** Closes this end without notifying the other end. */
  shut(reason: string): void {
    if (!this.isOpen) return
    this.isOpen = false
    this.#link.ended()
    this.handlers?.onClosed(reason)
  }
}

/** A queued message; undefined marks the end of the stream. */
type Sent = Message | undefined

class Link {
  readonly #world: TreeWorld
  readonly #network: Network
  readonly child: LinkEnd
  readonly parent: LinkEnd
  readonly #queues = new Map<LinkEnd, Sent[]>()
  readonly #lastAtMs = new Map<LinkEnd, number>()
  readonly #watched = new Set<LinkEnd>()
  #isBroken = false

  constructor(world: TreeWorld, network: Network, child: Machine, parent: Machine) {
    this.#world = world
    this.#network = network
    const nowMs = world.clock.nowMs()
    this.child = new LinkEnd(this, child, parent, nowMs)
    this.parent = new LinkEnd(this, parent, child, nowMs)
  }

  get ends(): readonly LinkEnd[] {
    return [this.child, this.parent]
  }

  other(end: LinkEnd): LinkEnd {
    return end === this.child ? this.parent : this.child
  }

  put(from: LinkEnd, sent: Sent): void {
    if (this.#isBroken) return
    const { clock } = this.#world
    const queue = this.#queues.get(from) ?? []
    this.#queues.set(from, queue)
    queue.push(sent)
    const nowMs = clock.nowMs()
    const atMs = Math.max(this.#lastAtMs.get(from) ?? 0, nowMs + this.#network.latencyMs())
    this.#lastAtMs.set(from, atMs)
    clock.setTimer(atMs - nowMs, () => this.#deliver(from))
    const isState = sent?.type === 'sync' || sent?.type === 'desired'
    if (isState && this.#world.hasLosses && this.#world.dice.chance(0.02)) this.put(from, sent)
  }

  /** Delivers one message, unless the path is partitioned. */
  #deliver(from: LinkEnd): void {
    const to = this.other(from)
    const queue = this.#queues.get(from)
    if (this.#isBroken || queue === undefined || queue.length === 0) return
    if (this.#network.isCut(from.owner, to.owner)) return
    const sent = queue.shift()
    if (!to.isOpen) {
      // A running host responds with a connection reset.
      if (to.owner.process === undefined) this.watch(from)
      else from.shut('connection reset')
      return
    }
    to.lastHeardMs = this.#world.clock.nowMs()
    if (sent === undefined) to.shut('the peer hung up')
    else {
      this.#network.heard(to.owner, sent)
      to.handlers?.onMessage(sent)
    }
  }

  /** Delivers the queued messages after a partition heals. */
  resume(): void {
    for (const [from, queue] of this.#queues)
      for (let count = queue.length; count > 0; count -= 1)
        this.#world.clock.setTimer(this.#network.latencyMs(), () => this.#deliver(from))
  }

  /** Drops messages in flight. Each end notices the break independently. */
  break(): void {
    this.#isBroken = true
    this.#queues.clear()
    for (const end of this.ends) this.lose(end)
  }

  /** Makes `end` notice, by a reset or a timeout, that its peer is gone. */
  lose(end: LinkEnd): void {
    const ms = this.#network.noticeMs()
    if (ms === undefined) this.watch(end)
    else this.#world.clock.setTimer(ms, () => end.shut('connection reset'))
  }

  ended(): void {
    if (!this.child.isOpen && !this.parent.isOpen) this.#network.forget(this)
  }

  /** Closes `end` when the idle timeout expires. */
  watch(end: LinkEnd): void {
    if (this.#watched.has(end) || !end.isOpen) return
    this.#watched.add(end)
    const { clock } = this.#world
    clock.setTimer(end.lastHeardMs + SILENCE_MS - clock.nowMs(), () => {
      this.#watched.delete(end)
      if (!end.isOpen) return
      if (clock.nowMs() - end.lastHeardMs >= SILENCE_MS) end.close('silent for 30 s')
      else if (this.#isTroubled(end)) this.watch(end)
    })
  }

  #isTroubled(end: LinkEnd): boolean {
    const other = this.other(end)
    return this.#isBroken || !other.isOpen || this.#network.isCut(other.owner, end.owner)
  }
}

export class Network {
  readonly #world: TreeWorld
  readonly #links = new Set<Link>()
  /** Ordered pairs of partitioned machines. */
  readonly #cuts = new Set<string>()
  /** Latency of all messages; random per message if undefined. */
  readonly #fixedLatencyMs: number | undefined
  /** Whether a broken link is always noticed immediately. */
  readonly #isFrank: boolean
  messageCount = 0
  readonly #heardBy = new Map<Machine, number>()

  constructor(
    world: TreeWorld,
    options: { readonly isFrank: boolean; readonly fixedLatencyMs?: number | undefined },
  ) {
    this.#world = world
    this.#isFrank = options.isFrank
    this.#fixedLatencyMs = options.fixedLatencyMs
  }

  /** Returns the delay until an end notices a break, or undefined if only the idle timeout reveals it. */
  noticeMs(): number | undefined {
    const { dice } = this.#world
    return this.#isFrank || dice.chance(0.6) ? dice.between(1, 50) : undefined
  }

  latencyMs(): number {
    const { dice } = this.#world
    if (this.#fixedLatencyMs !== undefined) return this.#fixedLatencyMs
    return dice.chance(0.03) ? dice.between(50, 800) : dice.between(1, 20)
  }

  heard(machine: Machine, _message: Message): void {
    this.messageCount += 1
    this.#heardBy.set(machine, (this.#heardBy.get(machine) ?? 0) + 1)
  }
  /** Returns the number of messages that the machine has received. */
  heardBy(machine: Machine): number {
    return this.#heardBy.get(machine) ?? 0
  }

  isCut(from: Machine, to: Machine): boolean {
    return this.#cuts.size > 0 && this.#cuts.has(`${from.name} ${to.name}`)
  }

  /** Blocks messages in one direction until `heal`. */
  cut(from: Machine, to: Machine): void {
    this.#cuts.add(`${from.name} ${to.name}`)
    for (const link of this.#between(from, to)) for (const end of link.ends) link.watch(end)
  }

  heal(from: Machine, to: Machine): void {
    if (!this.#cuts.delete(`${from.name} ${to.name}`)) return
    for (const link of this.#between(from, to)) link.resume()
  }

  healAll(): void {
    this.#cuts.clear()
    for (const link of this.#links) link.resume()
  }

  #between(a: Machine, b: Machine): Link[] {
    return [...this.#links].filter(
      ({ child, parent }) =>
        (child.owner === a && parent.owner === b) || (child.owner === b && parent.owner === a),
    )
  }

  /** Breaks a random link. */
  breakOne(): void {
    const links = [...this.#links]
    if (links.length === 0) return
    const link = this.#world.dice.pick(links)
    this.#world.trace(() => `break ${link.child.owner.name} - ${link.parent.owner.name}`)
    link.break()
  }

  forget(link: Link): void {
    this.#links.delete(link)
  }

  /** Connects to a machine. `done` receives the local end or an error message. */
  dial(from: Machine, to: Machine, done: (end: LinkEnd | string) => void): void {
    const { clock } = this.#world
    const { process } = from
    if (this.isCut(from, to) || this.isCut(to, from)) {
      clock.setTimer(DIAL_MS_MAX, () => done('no link within 15 s'))
      return
    }
    clock.setTimer(2 * this.latencyMs(), () => {
      if (from.process !== process) return
      if (to.process?.isReady !== true || !to.isDialable) {
        done('connection refused')
        return
      }
      const link = new Link(this.#world, this, from, to)
      this.#links.add(link)
      to.process.accept(link.parent)
      done(link.child)
    })
  }

  /** Drops a crashed machine's links. Peers notice by a reset or a timeout. */
  died(machine: Machine): void {
    for (const link of [...this.#links])
      for (const end of link.ends) {
        if (end.owner !== machine || !end.isOpen) continue
        end.isOpen = false
        end.handlers = undefined
        const other = link.other(end)
        if (this.isCut(machine, other.owner)) link.watch(other)
        else link.lose(other)
        link.ended()
      }
  }
}
