/**
 * The root's registry of power-managed machines and their command queue, stored in one file. The node that controls a
 * machine polls for its commands. At most one command runs per machine and per power controller.
 */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import {
  POWER_COMMANDS_MAX,
  MACHINES_MAX,
  SCALE_POLICY_DEFAULT,
  StoredMachines,
  type PutMachineRequest,
  type PowerAction,
  type PowerRequest,
  type PowerReport,
  type AutoscaleRequest,
  type ScalePolicy,
  type StoredPowerCommand,
  type StoredMachine,
} from '../../wire/machines/machines.ts'
import { parsePowerAddress, controllerKeyOf } from './power-address.ts'
import { updateScalePolicy } from './scale-policy.ts'
import type { Document } from '../state/documents.ts'

/** Maximum number of finished commands kept. */
const ENDED_MAX = 1_000
/** Minimum pause between two commands for one machine. */
const QUIET_MS = 5_000
/** Age at which an unfinished command is dropped as stale. */
const COMMAND_MS = 24 * 3600_000

export interface MachineRegistryDeps {
  readonly clock: Clock
  readonly random: Random
}

/** A command that is ready to be sent to the node that controls the machine. */
export interface DuePowerCommand {
  readonly command: StoredPowerCommand
  readonly machine: StoredMachine
  /** Whether this repeats an interrupted attempt whose outcome is unknown. */
  readonly isAgain: boolean
}

export interface RequestedPowerAction extends Partial<Pick<StoredPowerCommand, 'start' | 'entry'>> {
  readonly action: PowerAction
}

export class MachineRegistry {
  readonly #deps: MachineRegistryDeps
  readonly #document: Document
  readonly #machines: Map<string, StoredMachine>
  /** Commands by ID, oldest first. */
  readonly #commands: Map<string, StoredPowerCommand>
  /** When each machine's last command ended, by machine name. */
  readonly #endedAtMs = new Map<string, number>()
  readonly #openedAtMs: number
  #scale: ScalePolicy

  /** Loads the registry from `document`. Throws MESH0104 and MESH0109. */
  constructor(deps: MachineRegistryDeps, document: Document) {
    const { machines, commands, scale } = readPrivateObject(StoredMachines, document, {
      holds: 'the machines that are switched',
      without: 'add them again with `mesh machine add`',
    }) ?? { machines: [], commands: [], scale: SCALE_POLICY_DEFAULT }
    this.#deps = deps
    this.#document = document
    this.#openedAtMs = deps.clock.nowMs()
    this.#scale = scale
    this.#machines = new Map(machines.map((machine) => [machine.name, machine]))
    // Older versions kept the commands of removed machines.
    this.#commands = new Map(
      commands.flatMap((one) => (this.#machines.has(one.machine) ? [[one.id, one]] : [])),
    )
  }

  get machines(): readonly StoredMachine[] {
    return [...this.#machines.values()].toSorted((a, b) => (a.name < b.name ? -1 : 1))
  }
  /** All commands, newest first. */
  get commands(): readonly StoredPowerCommand[] {
    return [...this.#commands.values()].toReversed()
  }

  get scale(): ScalePolicy {
    return this.#scale
  }

  /** Updates the autoscaling policy, and turns it on or off for `machines` (default: all). Throws MESH0601. */
  async setScale({ machines, isOn, ...policy }: AutoscaleRequest): Promise<void> {
    const meant = machines?.map((name) => this.find(name)) ?? this.machines
    this.#scale = updateScalePolicy(this.#scale, policy)
    if (isOn !== undefined)
      for (const machine of meant)
        this.#machines.set(machine.name, { ...machine, wake: isOn, sleep: isOn })
    await this.#write()
  }

  /** Returns the machine with this name. Throws MESH0601 if there is none. */
  find(name: string): StoredMachine {
    const machine = this.#machines.get(name)
    if (machine !== undefined) return machine
    throw new MeshError('MESH0601', `there is no machine ${name}`, {
      hints: ['list them: mesh machine ls', `add it: mesh machine add ${name} --power …`],
    })
  }

  /** Returns the machine's running or next command. */
  nextOf(name: string): StoredPowerCommand | undefined {
    for (const command of this.#commands.values())
      if (command.machine === name && isOpen(command)) return command
    return undefined
  }

  /** Returns when the machine's last command ended, or the startup time if none has ended since. */
  endedAtMs(name: string): number {
    return this.#endedAtMs.get(name) ?? this.#openedAtMs
  }

  /** Marks a command as failed because it could not be dispatched. */
  async fail(command: StoredPowerCommand, note: string): Promise<void> {
    this.#end(command, 'failed', note)
    await this.#write()
  }

  async put(name: string, order: PutMachineRequest, by: string): Promise<StoredMachine> {
    const before = this.#machines.get(name)
    if (before === undefined && this.#machines.size >= MACHINES_MAX)
      throw new MeshError('MESH0211', `${MACHINES_MAX} machines are known, and that is the limit`)
    const address = parsePowerAddress(order.power)
    const macs = new Set([...order.macs, ...(address.kind === 'wol' ? [address.mac] : [])])
    const { isOn = null, wokenWallMs = null, drain = null, wakeMs = null } = before ?? {}
    const { image = null, once = null } = before ?? {}
    const machine: StoredMachine = {
      ...order,
      isOn,
      wokenWallMs,
      drain,
      wakeMs,
      image,
      once,
      // Re-adding a machine, e.g. to correct its address, must not turn autoscaling off.
      wake: order.wake || before?.wake === true,
      sleep: order.sleep || before?.sleep === true,
      name,
      by,
      atWallMs: this.#deps.clock.wallMs(),
      broken: null,
      macs: [...macs],
    }
    this.#machines.set(name, machine)
    await this.#write()
    return machine
  }

  /** Removes a machine and its commands. A command that is already running is not interrupted. */
  async remove(name: string): Promise<StoredMachine> {
    const machine = this.find(name)
    for (const { id, machine: of } of [...this.#commands.values()])
      if (of === name) this.#commands.delete(id)
    this.#machines.delete(name)
    await this.#write()
    return machine
  }

  /** Drops the machine's waiting commands and saves the registry. */
  async drop(name: string, why: string): Promise<void> {
    for (const command of [...this.#commands.values()])
      if (command.machine === name && command.state === 'waiting')
        this.#end(command, 'dropped', why)
    await this.#write()
  }

  async change(
    name: string,
    change: Partial<
      Pick<StoredMachine, 'isOn' | 'wokenWallMs' | 'wakeMs' | 'broken' | 'drain' | 'image' | 'once'>
    >,
  ): Promise<StoredMachine> {
    const machine = { ...this.find(name), ...change }
    this.#machines.set(name, machine)
    if (typeof change.broken === 'string') this.#drop(name, `${name} is broken`)
    await this.#write()
    return machine
  }

  /** Queues the commands for a power request and returns them. Identical waiting commands are reused. */
  async order(
    { machines, force }: Pick<PowerRequest, 'machines' | 'force'>,
    by: string,
    wantedOf: (machine: StoredMachine) => RequestedPowerAction,
  ): Promise<StoredPowerCommand[]> {
    const meant = machines.map((name) => this.find(name))
    const broken = meant.find(
      (machine) => machine.broken !== null && wantedOf(machine).action !== 'status',
    )
    if (broken !== undefined)
      throw new MeshError('MESH0604', `${broken.name} is broken: ${broken.broken}`, {
        hints: [`once it is repaired: mesh machine clear ${broken.name}`],
      })
    const known = new Set(this.#commands.keys())
    const openCount = [...this.#commands.values()].filter(isOpen).length
    if (openCount + 2 * meant.length > POWER_COMMANDS_MAX)
      throw new MeshError('MESH0211', `${openCount} commands wait, and ${POWER_COMMANDS_MAX} may`)
    const given = meant.flatMap((machine) =>
      this.#give(machine.name, { isForced: force, by, ...wantedOf(machine) }),
    )
    if (given.some(({ id }) => !known.has(id))) await this.#write()
    return given
  }

  #give(
    machine: string,
    {
      action,
      start = null,
      entry = null,
      ...how
    }: RequestedPowerAction & Pick<StoredPowerCommand, 'isForced' | 'by'>,
  ): StoredPowerCommand[] {
    const switches =
      action === 'cycle'
        ? (['off', 'on'] as const)
        : action === 'boot'
          ? (['boot', 'off', 'on'] as const)
          : [action]
    const waiting = [...this.#commands.values()].filter(
      (one) => one.machine === machine && one.state === 'waiting',
    )
    const isSaid = switches.every(
      (verb, at) => waiting[at]?.action === verb && waiting[at].isForced === how.isForced,
    )
    if (isSaid && waiting.length === switches.length) return waiting
    // A new power command supersedes the waiting ones.
    if (action !== 'status' && action !== 'interrupt')
      for (const one of waiting)
        if (one.action !== 'status') this.#end(one, 'dropped', `${how.by} wants it ${action}`)
    const { clock, random } = this.#deps
    let after: string | null = null
    return switches.map((verb) => {
      const command: StoredPowerCommand = {
        id: randomId(random, 'p', 8),
        machine,
        action: verb,
        ...how,
        after,
        start,
        entry: verb === 'boot' ? entry : null,
        state: 'waiting',
        boot: null,
        note: '',
        atWallMs: clock.wallMs(),
        endedWallMs: null,
      }
      this.#commands.set(command.id, command)
      after = command.id
      return command
    })
  }

  /**
   * Applies a node's report and returns the commands that it should start. `isMine` selects the node's commands, and
   * `isReady` says whether a machine may be switched off. `againMs` is the delay until another command is due.
   */
  async take(
    { boot, running, ended }: Pick<PowerReport, 'boot' | 'running' | 'ended'>,
    isMine: (command: StoredPowerCommand) => boolean,
    isReady: (command: StoredPowerCommand) => boolean,
  ): Promise<{ readonly due: DuePowerCommand[]; readonly againMs: number | null }> {
    const mine = (command: StoredPowerCommand | undefined): StoredMachine | undefined =>
      command !== undefined && isMine(command) ? this.#machines.get(command.machine) : undefined
    for (const outcome of ended) {
      const command = this.#commands.get(outcome.id)
      const machine = mine(command)
      if (command?.state !== 'running' || machine === undefined) continue
      this.#end(command, outcome.isDone ? 'done' : 'failed', outcome.note)
      this.#learn(machine, command, outcome)
    }
    const isHeld = (command: StoredPowerCommand): boolean =>
      command.state === 'running' && (running.includes(command.id) || mine(command) === undefined)
    const busy = new Set<string>()
    for (const command of this.#commands.values())
      if (isHeld(command)) busy.add(command.machine).add(this.#placeOf(command))
    const due: DuePowerCommand[] = []
    let againMs = Number.POSITIVE_INFINITY
    for (const command of this.#commands.values()) {
      const machine = mine(command)
      if (machine === undefined || !isOpen(command) || isHeld(command)) continue
      if (busy.has(machine.name) || this.#isOver(command)) continue
      // Block later commands even if this one is not due yet, to preserve their order.
      busy.add(machine.name)
      const quietMs = this.#quietMs(command)
      if (quietMs > 0) againMs = Math.min(againMs, quietMs)
      const place = this.#placeOf(command)
      if (quietMs > 0 || busy.has(place) || !isReady(command)) continue
      busy.add(place)
      const begun: StoredPowerCommand = { ...command, state: 'running', boot }
      this.#commands.set(command.id, begun)
      // If the same process does not report the command as running, our response was lost and it never started.
      const isAgain = command.state === 'running' && command.boot !== boot
      due.push({ command: begun, machine, isAgain })
    }
    if (due.length > 0 || ended.length > 0) await this.#write()
    return { due, againMs: Number.isFinite(againMs) ? againMs : null }
  }

  #placeOf({ machine }: StoredPowerCommand): string {
    const { power } = this.#machines.get(machine) ?? {}
    return power === undefined ? '' : controllerKeyOf(parsePowerAddress(power))
  }

  /** Drops a command that has expired or whose preceding power-off failed. Returns whether it was dropped. */
  #isOver(command: StoredPowerCommand): boolean {
    const before = this.#commands.get(command.after ?? '')
    const isLate = command.atWallMs + COMMAND_MS < this.#deps.clock.wallMs()
    if (command.state !== 'waiting') {
      // Expire a command that still seems to run: the registry may come from a backup made before it finished.
      if (isLate) this.#end(command, 'dropped', 'its node has not reported its end within a day')
      return isLate
    }
    if (isLate) this.#end(command, 'dropped', 'its node has not fetched it within a day')
    else if (before?.state === 'dropped' || before?.state === 'failed')
      this.#end(command, 'dropped', 'the machine was not switched off before')
    else return false
    return true
  }

  /** Returns the remaining pause before the command may run. Controllers lose commands that come too fast. */
  #quietMs({ machine, action }: StoredPowerCommand): number {
    if (action === 'status') return 0
    return this.endedAtMs(machine) + QUIET_MS - this.#deps.clock.nowMs()
  }

  #learn(
    machine: StoredMachine,
    { action, entry }: StoredPowerCommand,
    { isDone, isBroken, isOn, note }: Omit<PowerReport['ended'][number], 'id'>,
  ): void {
    if (action === 'status') {
      if (isDone) this.#machines.set(machine.name, { ...machine, isOn })
      return
    }
    if (!isDone && !isBroken) return
    if (action === 'boot') {
      // A `boot` command changes only the boot loader, not the power state.
      if (isDone) this.#machines.set(machine.name, { ...machine, once: entry })
      return
    }
    this.#endedAtMs.set(machine.name, this.#deps.clock.nowMs())
    const isMeantOn = action === 'on' || action === 'provision'
    const wokenWallMs = isDone && isMeantOn ? this.#deps.clock.wallMs() : null
    this.#machines.set(machine.name, {
      ...machine,
      isOn,
      wokenWallMs,
      broken: isDone ? null : note,
    })
    if (!isDone) this.#drop(machine.name, `${machine.name} is broken`)
  }

  #drop(machine: string, why: string): void {
    for (const command of [...this.#commands.values()])
      if (command.machine === machine && command.state === 'waiting')
        this.#end(command, 'dropped', why)
  }

  #end(command: StoredPowerCommand, state: 'done' | 'failed' | 'dropped', note: string): void {
    const endedWallMs = this.#deps.clock.wallMs()
    this.#commands.set(command.id, { ...command, state, endedWallMs, note })
    const ended = [...this.#commands.values()].filter((one) => !isOpen(one))
    for (const { id } of ended.slice(0, -ENDED_MAX)) this.#commands.delete(id)
  }

  #write(): Promise<void> {
    return this.#document.write(() => {
      const machines = [...this.machines]
      return encodeObject(StoredMachines, {
        v: 1,
        scale: this.#scale,
        machines,
        commands: [...this.#commands.values()],
      })
    })
  }
}

const isOpen = ({ state }: StoredPowerCommand): boolean =>
  state === 'waiting' || state === 'running'
