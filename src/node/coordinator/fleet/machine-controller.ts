/**
 * The root's power controller: issues the power commands that users and autoscaling ask for, drains machines before
 * they are powered off, tracks their state, and reports it to the scheduler.
 */
import type { Clock } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { sameLists } from '../../../base/same-lists.ts'
import type { NodeEntry } from '../../../scheduler/state/node-entry.ts'
import { OFFLINE_NODE_STATES } from '../../../wire/api/api.ts'
import type {
  PowerAction,
  PowerRequest,
  PowerReport,
  AutoscaleView,
  StoredPowerCommand,
  StoredMachine,
} from '../../../wire/machines/machines.ts'
import type { MachineRegistry } from '../../power/machine-registry.ts'
import { isStarting, machineToNodeLookup, stateOfOfflineNode } from '../../power/machine-state.ts'
import { Autoscaler, type AutoscalerDeps } from './autoscale.ts'
import type { ImageApi } from './image-api.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import type { SubtreeQueries } from '../children/subtree-queries.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'

/** Time for a powered-on machine's node to connect before the machine is marked broken. */
const WAKE_MS = 10 * 60_000
/** Time after a power-off during which stale messages from the node may still arrive. */
const ECHO_MS = 10_000
/** User name recorded for power commands that the root issues itself. */
export const AUTOSCALE_USER = 'autoscale'
/** Delay that batches newly waiting jobs into one scaling decision. */
const GATHER_MS = 250

/** Power actions that kill everything running on a machine. */
export const DISRUPTIVE_POWER_ACTIONS: ReadonlySet<PowerAction> = new Set(['off', 'provision'])
const isEnding = (command: StoredPowerCommand | undefined): command is StoredPowerCommand =>
  command !== undefined && DISRUPTIVE_POWER_ACTIONS.has(command.action)

type FindNode = (machine: StoredMachine) => NodeEntry | undefined

export interface MachineControllerDeps extends Pick<AutoscalerDeps, 'saveOutputs'> {
  readonly driver: SchedulerDriver
  /** The machine registry; undefined except at the root. */
  readonly machines: MachineRegistry | undefined
  readonly subtreeQueries: Pick<SubtreeQueries, 'nodes'>
  readonly images: Pick<ImageApi, 'find'>
  readonly selfName: () => string
  /** Notifies a node that commands are pending for the machines it controls. */
  readonly tellPower: (node: string) => void
  readonly clock: Clock
  readonly disconnect: (peerId: string, reason: string) => void
  readonly signal: AbortSignal
}

export class MachineController {
  readonly #deps: MachineControllerDeps
  readonly #autoscale: Autoscaler
  /** Promise chain that serializes changes to drains. */
  readonly #work = new SerialQueue()
  #isGathering = false
  /** The nodes that were last reported to the scheduler as power-managed. */
  #managed: readonly string[] = []

  constructor(deps: MachineControllerDeps) {
    this.#deps = deps
    this.#autoscale = new Autoscaler(deps)
  }

  /** The machine registry. Throws MESH0120 on a non-root node. */
  get machineRegistry(): MachineRegistry {
    if (this.#deps.machines !== undefined) return this.#deps.machines
    throw new MeshError('MESH0120', 'machines are switched by the root, which is unreachable')
  }

  /** Queues a power command per machine. Call it inside `alone()`, the lock. Throws MESH0601 and MESH0604. */
  async order(
    { action, ...order }: Omit<PowerRequest, 'action'> & { readonly action: PowerAction },
    by: string,
    entry: string | null = null,
  ): Promise<StoredPowerCommand[]> {
    const given = await this.machineRegistry.order(order, by, ({ image, isOn }) => {
      // A network-booted machine is provisioned at every power-on.
      const isStart = action === 'cycle' || action === 'provision' || (action === 'on' && !isOn)
      return image !== null && isStart
        ? { action: 'provision', start: this.startOf(image) }
        : { action, entry }
    })
    // Start draining the machines that will be powered off.
    await this.free()
    this.#tell(given)
    return given
  }

  /** Returns the network boot parameters for an image. Throws MESH0601 if the image is unknown. */
  startOf(image: string): NonNullable<StoredPowerCommand['start']> {
    const { digest, size, system } = this.#deps.images.find(image)
    return { image: { kind: 'dir', digest, size }, kind: system.replace(/-linux$/, '') }
  }

  scale(): AutoscaleView {
    return this.#autoscale.view(this.machineRegistry, this.nodesHere())
  }

  /** Schedules a scaling decision, since waiting jobs may need a sleeping machine. */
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

  /** Closes the links to nodes whose machines were just powered off, since the nodes cannot close them. */
  disconnect(ended: PowerReport['ended']): void {
    const nodeOn = this.nodesHere()
    const done = new Set(ended.flatMap(({ id, isDone }) => (isDone ? [id] : [])))
    for (const { id, action, machine, state } of this.machineRegistry.commands) {
      if (state !== 'running' || !done.has(id) || !DISRUPTIVE_POWER_ACTIONS.has(action)) continue
      const node = nodeOn(this.machineRegistry.find(machine))
      if (node?.connected === true)
        this.#deps.disconnect(node.peerId, 'its machine was switched off')
    }
  }

  /** Marks booting machines as broken if their consoles report a boot failure. */
  async hearConsoles(consoles: PowerReport['consoles'], node: string): Promise<void> {
    for (const { machine: name, line } of consoles) {
      const machine = this.machineRegistry.machines.find((one) => one.name === name)
      const isWaking = machine !== undefined && machine.wokenWallMs !== null
      if (!isWaking || this.nodeBeside(name) !== node) continue
      await this.machineRegistry.change(name, {
        wokenWallMs: null,
        broken: `its console says: ${line}`,
      })
    }
  }

  /** Updates machine states, runs autoscaling and announces pending commands. Called once per heartbeat. */
  async beat(): Promise<void> {
    const machineRegistry = this.#deps.machines
    if (machineRegistry === undefined || machineRegistry.machines.length === 0)
      return this.#reportManaged([])
    await this.alone(async () => {
      const nodeOn = this.nodesHere()
      this.#reportManaged(machineRegistry.machines.flatMap((one) => nodeOn(one)?.peerId ?? []))
      for (const machine of machineRegistry.machines)
        await this.#follow(machine.name, nodeOn(machine))
      await this.#scale(nodeOn)
    })
    this.#tell(machineRegistry.machines.flatMap(({ name }) => machineRegistry.nextOf(name) ?? []))
  }

  #reportManaged(peerIds: readonly string[]): void {
    if (sameLists(peerIds, this.#managed)) return
    this.#managed = peerIds
    this.#deps.driver.apply({ type: 'power-managed', peerIds })
  }

  alone<T>(work: () => Promise<T>): Promise<T> {
    return this.#work.run(work)
  }

  #tell(commands: readonly StoredPowerCommand[]): void {
    for (const node of new Set(commands.map((command) => this.nodeFor(command))))
      this.#deps.tellPower(node)
  }

  nodeBeside(machine: string): string {
    return this.machineRegistry.find(machine).via ?? this.#deps.selfName()
  }

  /** Returns the node that executes a command. `boot` runs on the machine itself, which alone knows its boot loader. */
  nodeFor({ action, machine }: StoredPowerCommand): string {
    const own = action === 'boot' ? this.nodesHere()(this.machineRegistry.find(machine)) : undefined
    return own?.record.name ?? this.nodeBeside(machine)
  }

  /** Returns a function that finds a machine's node in the local scheduler. */
  nodesHere(): FindNode {
    return machineToNodeLookup(
      // A reinstalled machine has several offline nodes, and the lookup must find the latest.
      [...this.#deps.driver.scheduler.nodes.values()].toSorted(
        (a, b) =>
          Number(a.connected) - Number(b.connected) ||
          (a.connected ? 0 : b.lastSeenWall - a.lastSeenWall),
      ),
      ({ record, facts, connected }) => ({ name: record.name, facts, isThere: connected }),
    )
  }

  /** Drains the machines that are due to be powered off, and returns the names of the idle ones. */
  async free(): Promise<ReadonlySet<string>> {
    const free = new Set<string>()
    const leaving = this.machineRegistry.machines.flatMap((machine) => {
      const next = this.machineRegistry.nextOf(machine.name)
      return isEnding(next) && !next.isForced ? [{ machine, by: next.by }] : []
    })
    if (leaving.length === 0) return free
    const { subtreeQueries, signal, driver } = this.#deps
    const drains = new Set(driver.scheduler.drains.active().map(({ selector }) => selector))
    const nodeOn = machineToNodeLookup(
      await subtreeQueries.nodes({ depth: 0, signal }),
      (node) => ({
        ...node,
        isThere: !OFFLINE_NODE_STATES.has(node.state),
      }),
    )
    for (const { machine, by } of leaving) {
      const node = nodeOn(machine)
      if (node === undefined || OFFLINE_NODE_STATES.has(node.state) || node.state === 'drained')
        free.add(machine.name)
      else if (machine.drain !== null && !drains.has(machine.drain)) {
        await this.machineRegistry.change(machine.name, { drain: null })
        await this.machineRegistry.drop(
          machine.name,
          'somebody has ended its drain: it takes jobs again',
        )
      }
      // Leave an existing drain to the user who started it.
      else if (machine.drain === null && node.state !== 'draining')
        await this.#drain(machine.name, `peer=${node.peerId}`, by)
    }
    return free
  }

  async #drain(machine: string, selector: string, by: string): Promise<void> {
    await this.machineRegistry.change(machine, { drain: selector })
    const order = { selector, reason: 'its machine is switched off', deadlineMs: null }
    await this.#deps.driver.applyDurably({ type: 'lever', lever: { kind: 'drain', order }, by })
  }

  /** Ends the drain that this controller put on the machine's node. */
  async giveBack(machine: string): Promise<void> {
    const { drain: selector, by } = this.machineRegistry.find(machine)
    if (selector === null) return
    const lever = { kind: 'undrain', selector } as const
    await this.#deps.driver.applyDurably({ type: 'lever', lever, by })
    await this.machineRegistry.change(machine, { drain: null })
  }

  async #follow(name: string, node: NodeEntry | undefined): Promise<void> {
    const machineRegistry = this.machineRegistry
    const machine = machineRegistry.find(name)
    const next = machineRegistry.nextOf(name)
    const { wallMs } = this.#deps.driver.moment()
    const isThere =
      node?.connected === true &&
      next?.state !== 'running' &&
      node.lastSyncMs > machineRegistry.endedAtMs(name) + ECHO_MS
    const isLate = machine.wokenWallMs !== null && machine.wokenWallMs + WAKE_MS < wallMs
    if (isThere && (machine.isOn !== true || machine.wokenWallMs !== null)) {
      const wakeMs = machine.wokenWallMs === null ? machine.wakeMs : wallMs - machine.wokenWallMs
      await machineRegistry.change(name, {
        isOn: true,
        wokenWallMs: null,
        once: null,
        wakeMs: wakeMs === null ? null : Math.max(0, wakeMs),
      })
    } else if (!isThere && isLate && machine.once !== null) {
      // The one-time boot entry failed. Power-cycle the machine into its default system.
      await machineRegistry.change(name, { wokenWallMs: null, once: null })
      await this.order({ machines: [name], action: 'cycle', force: true }, AUTOSCALE_USER)
    } else if (!isThere && isLate) {
      const late = `its node did not come back within ${WAKE_MS / 60_000} min`
      // Mark the machine as broken only if it is known to run a node; not every machine does.
      await machineRegistry.change(name, {
        wokenWallMs: null,
        ...(node === undefined ? {} : { broken: late }),
      })
    }
    if (isThere && machine.image !== null) this.#forgetEarlier(node)
    const now = machineRegistry.find(name)
    // End the drain before the node connects, or it would stay drained until the next heartbeat.
    if (!isEnding(next) && (now.isOn !== false || isStarting(now, next))) await this.giveBack(name)
    if (node === undefined || node.connected) return
    const { state, note } = stateOfOfflineNode(now, next, wallMs)
    const isTold = state === 'lost' ? node.state === 'lost' : node.note === note
    if (!isTold) this.#deps.driver.apply({ type: 'power', peerId: node.peerId, state, note })
  }

  /** Forgets the offline nodes with the same name, which are left over from the machine's earlier boots. */
  #forgetEarlier({ peerId, record }: NodeEntry): void {
    const { driver } = this.#deps
    const peerIds = [...driver.scheduler.nodes.values()].flatMap((other) =>
      other.record.name === record.name && other.peerId !== peerId && !other.connected
        ? [other.peerId]
        : [],
    )
    if (peerIds.length > 0) driver.apply({ type: 'forget', peerIds })
  }

  /** Applies autoscaling decisions to the machines that have autoscaling enabled. */
  async #scale(nodeOn: FindNode): Promise<void> {
    const scale = this.#autoscale
    for (const { machine: name, action } of scale.decide(this.machineRegistry, nodeOn)) {
      const machine = this.machineRegistry.find(name)
      const node = nodeOn(machine)
      if (action === null || node === undefined) continue
      if (!(action === 'on' ? machine.wake : machine.sleep)) continue
      if (action === 'off' && !scale.isFree(machine, node)) continue
      try {
        await this.order({ machines: [name], action, force: false }, AUTOSCALE_USER)
        await this.#follow(name, node)
      } catch (error) {
        // Mark the machine broken, or the error (such as a removed image) would recur at each heartbeat.
        await this.machineRegistry.change(name, { broken: messageOf(error) })
      }
    }
  }
}
