/**
 * The root's power controller: issues the power commands that users and autoscaling ask for, drains machines before
 * they are powered off, tracks their state, and reports it to the scheduler.
 */
import type { Clock } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import type { NodeEntry } from '../../../scheduler/state/node-entry.ts'
import type { NodeState } from '../../../wire/api/api.ts'
import type {
  PowerAction,
  PowerOrder,
  PowerReport,
  ScaleView,
  StoredCommand,
  StoredMachine,
} from '../../../wire/machines/machines.ts'
import type { MachineBook } from '../../power/machine-book.ts'
import { isStarting, nodesOnMachines, stateOfAwayNode } from '../../power/machine-state.ts'
import { Autoscale, type AutoscaleDeps } from './autoscale.ts'
import type { ImageApi } from './image-api.ts'
import type { Driver } from '../driver/driver.ts'
import type { Survey } from '../children/survey.ts'

/** A machine that was switched on is a node again by then, or broken. */
const WAKE_MS = 10 * 60_000
/** The root may read for so long after a machine went off what its node said before. */
const ECHO_MS = 10_000
/** The name under which the root itself switches machines, where a user's would stand. */
export const SCALER = 'autoscale'
/** Jobs that begin to wait are looked at together. */
const GATHER_MS = 250
const AWAY: ReadonlySet<NodeState> = new Set(['lost', 'sleeping', 'waking', 'broken'])

/** Actions that end all that runs on a machine. */
export const ENDING: ReadonlySet<PowerAction> = new Set(['off', 'provision'])
const isEnding = (command: StoredCommand | undefined): command is StoredCommand =>
  command !== undefined && ENDING.has(command.action)

type FindNode = (machine: StoredMachine) => NodeEntry | undefined

export interface MachineControllerDeps extends Pick<AutoscaleDeps, 'saveOutputs'> {
  readonly driver: Driver
  /** At the root alone, as its secrets. */
  readonly machines: MachineBook | undefined
  readonly survey: Pick<Survey, 'nodes'>
  readonly images: Pick<ImageApi, 'find'>
  readonly selfName: () => string
  /** Tells a node that there are commands for machines beside it. */
  readonly tellPower: (node: string) => void
  readonly clock: Clock
  /** Ends the link to a node. */
  readonly partFrom: (peerId: string, reason: string) => void
  readonly signal: AbortSignal
}

export class MachineController {
  readonly #deps: MachineControllerDeps
  readonly #autoscale: Autoscale
  /** Drains are given and taken back by one at a time. */
  #last: Promise<unknown> = Promise.resolve()
  #isGathering = false

  constructor(deps: MachineControllerDeps) {
    this.#deps = deps
    this.#autoscale = new Autoscale(deps)
  }

  /** Throws MESH0120. */
  get book(): MachineBook {
    if (this.#deps.machines !== undefined) return this.#deps.machines
    throw new MeshError('MESH0120', 'machines are switched by the root, which is unreachable')
  }

  /** To be called by one at a time. Throws MESH0601, MESH0604. */
  async order(
    { action, ...order }: Omit<PowerOrder, 'action'> & { readonly action: PowerAction },
    by: string,
    entry: string | null = null,
  ): Promise<StoredCommand[]> {
    const given = await this.book.order(order, by, ({ image, isOn }) => {
      // A machine without a system of its own is given one whenever it is switched on.
      const isStart = action === 'cycle' || action === 'provision' || (action === 'on' && !isOn)
      return image !== null && isStart
        ? { action: 'provision', start: this.startOf(image) }
        : { action, entry }
    })
    // From now on they take nothing new.
    await this.free()
    this.#tell(given)
    return given
  }

  /** Throws MESH0601. */
  startOf(image: string): NonNullable<StoredCommand['start']> {
    const { digest, size, system } = this.#deps.images.find(image)
    return { image: { kind: 'dir', digest, size }, kind: system.replace(/-linux$/, '') }
  }

  scale(): ScaleView {
    return this.#autoscale.view(this.book, this.nodesHere())
  }

  /** Jobs wait: a machine that sleeps may be needed for them. */
  jobsWait(): void {
    const { machines, clock, signal } = this.#deps
    if (machines?.machines.some(({ wake, isOn }) => wake && isOn === false) !== true) return
    if (this.#isGathering) return
    this.#isGathering = true
    clock.setTimer(GATHER_MS, () => {
      this.#isGathering = false
      if (!signal.aborted) void this.beat()
    })
  }

  /** Nodes whose machines have just gone off can say nothing of it. */
  partFrom(ended: PowerReport['ended']): void {
    const nodeOn = this.nodesHere()
    const done = new Set(ended.flatMap(({ id, isDone }) => (isDone ? [id] : [])))
    for (const { id, action, machine, state } of this.book.commands) {
      if (state !== 'running' || !done.has(id) || !ENDING.has(action)) continue
      const node = nodeOn(this.book.find(machine))
      if (node?.connected === true) this.#deps.partFrom(node.peerId, 'its machine was switched off')
    }
  }

  /** Machines that say themselves that they will not come up. */
  async hearConsoles(consoles: PowerReport['consoles'], node: string): Promise<void> {
    for (const { machine: name, line } of consoles) {
      const machine = this.book.machines.find((one) => one.name === name)
      const isWaking = machine !== undefined && machine.wokenWallMs !== null
      if (!isWaking || this.nodeBeside(name) !== node) continue
      await this.book.change(name, { wokenWallMs: null, broken: `its console says: ${line}` })
    }
  }

  /** At each heartbeat: follows machines that go off, are off, or come back. */
  async beat(): Promise<void> {
    const book = this.#deps.machines
    if (book === undefined || book.machines.length === 0) return
    await this.alone(async () => {
      const nodeOn = this.nodesHere()
      for (const machine of book.machines) await this.#follow(machine.name, nodeOn(machine))
      await this.#scale(nodeOn)
    })
    this.#tell(book.machines.flatMap(({ name }) => book.nextOf(name) ?? []))
  }

  alone<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#last.then(work, work)
    this.#last = done
    return done
  }

  #tell(commands: readonly StoredCommand[]): void {
    for (const node of new Set(commands.map((command) => this.nodeFor(command))))
      this.#deps.tellPower(node)
  }

  nodeBeside(machine: string): string {
    return this.book.find(machine).via ?? this.#deps.selfName()
  }

  /** The node that carries a command out. Its boot loader is known to the machine alone. */
  nodeFor({ action, machine }: StoredCommand): string {
    const own = action === 'boot' ? this.nodesHere()(this.book.find(machine)) : undefined
    return own?.record.name ?? this.nodeBeside(machine)
  }

  /** Finds the nodes that run on machines, among those that are known here. */
  nodesHere(): FindNode {
    return nodesOnMachines(
      this.#deps.driver.scheduler.nodes.values(),
      ({ record, facts, connected }) => ({ name: record.name, facts, isThere: connected }),
    )
  }

  /** Those that are to go off and have no work. The others take nothing new from now on. */
  async free(): Promise<ReadonlySet<string>> {
    const free = new Set<string>()
    const leaving = this.book.machines.flatMap((machine) => {
      const next = this.book.nextOf(machine.name)
      return isEnding(next) && !next.isForced ? [{ machine, by: next.by }] : []
    })
    if (leaving.length === 0) return free
    const { survey, signal, driver } = this.#deps
    const drains = new Set(driver.scheduler.drains.active().map(({ selector }) => selector))
    const nodeOn = nodesOnMachines(await survey.nodes({ depth: 0, signal }), (node) => ({
      ...node,
      isThere: !AWAY.has(node.state),
    }))
    for (const { machine, by } of leaving) {
      const node = nodeOn(machine)
      if (node === undefined || AWAY.has(node.state) || node.state === 'drained')
        free.add(machine.name)
      else if (machine.drain !== null && !drains.has(machine.drain)) {
        await this.book.change(machine.name, { drain: null })
        await this.book.drop(machine.name, 'somebody has ended its drain: it takes jobs again')
      }
      // What somebody else has drained is theirs to give back.
      else if (machine.drain === null && node.state !== 'draining')
        await this.#drain(machine.name, `peer=${node.peerId}`, by)
    }
    return free
  }

  async #drain(machine: string, selector: string, by: string): Promise<void> {
    await this.book.change(machine, { drain: selector })
    const order = { selector, reason: 'its machine is switched off', deadlineMs: null }
    await this.#deps.driver.applyDurably({ type: 'lever', lever: { kind: 'drain', order }, by })
  }

  /** Its node takes jobs again. */
  async giveBack(machine: string): Promise<void> {
    const { drain: selector, by } = this.book.find(machine)
    if (selector === null) return
    const lever = { kind: 'undrain', selector } as const
    await this.#deps.driver.applyDurably({ type: 'lever', lever, by })
    await this.book.change(machine, { drain: null })
  }

  async #follow(name: string, node: NodeEntry | undefined): Promise<void> {
    const book = this.book
    const machine = book.find(name)
    const next = book.nextOf(name)
    const { wallMs } = this.#deps.driver.moment()
    const isThere =
      node?.connected === true &&
      next?.state !== 'running' &&
      node.lastSyncMs > book.endedAtMs(name) + ECHO_MS
    const isLate = machine.wokenWallMs !== null && machine.wokenWallMs + WAKE_MS < wallMs
    if (isThere && (machine.isOn !== true || machine.wokenWallMs !== null)) {
      const wakeMs = machine.wokenWallMs === null ? machine.wakeMs : wallMs - machine.wokenWallMs
      await book.change(name, {
        ...{ isOn: true, wokenWallMs: null, once: null },
        wakeMs: wakeMs === null ? null : Math.max(0, wakeMs),
      })
    } else if (!isThere && isLate && machine.once !== null) {
      // The other system has not come up. The next time the machine starts its own.
      await book.change(name, { wokenWallMs: null, once: null })
      await this.order({ machines: [name], action: 'cycle', force: true }, SCALER)
    } else if (!isThere && isLate) {
      const late = `its node did not come back within ${WAKE_MS / 60_000} min`
      // Not every machine is a node.
      await book.change(name, {
        wokenWallMs: null,
        ...(node === undefined ? {} : { broken: late }),
      })
    }
    if (isThere && machine.image !== null) this.#forgetEarlier(node)
    const now = book.find(name)
    // Before it is there: else it would come back drained, and be so until the next heartbeat.
    if (!isEnding(next) && (now.isOn !== false || isStarting(now, next))) await this.giveBack(name)
    if (node === undefined || node.connected) return
    const { state, note } = stateOfAwayNode(now, next, wallMs)
    const isTold = state === 'lost' ? node.state === 'lost' : node.note === note
    if (!isTold) this.#deps.driver.apply({ type: 'power', peerId: node.peerId, state, note })
  }

  /** What the machine was before it started from the network has left nothing but its entry. */
  #forgetEarlier({ peerId, record }: NodeEntry): void {
    const { driver } = this.#deps
    const peerIds = [...driver.scheduler.nodes.values()].flatMap((other) =>
      other.record.name === record.name && other.peerId !== peerId && !other.connected
        ? [other.peerId]
        : [],
    )
    if (peerIds.length > 0) driver.apply({ type: 'forget', peerIds })
  }

  /** Switches what is wanted to be switched by itself. */
  async #scale(nodeOn: FindNode): Promise<void> {
    const scale = this.#autoscale
    for (const { machine: name, action } of scale.decide(this.book, nodeOn)) {
      const machine = this.book.find(name)
      const node = nodeOn(machine)
      if (action === null || node === undefined) continue
      if (!(action === 'on' ? machine.wake : machine.sleep)) continue
      if (action === 'off' && !scale.isFree(machine, node)) continue
      try {
        await this.order({ machines: [name], action, force: false }, SCALER)
        await this.#follow(name, node)
      } catch (error) {
        // Such as an image that was removed. It would fail again at each heartbeat.
        await this.book.change(name, { broken: messageOf(error) })
      }
    }
  }
}
