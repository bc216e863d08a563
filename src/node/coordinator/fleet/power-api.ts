/** The coordinator's API for power-managed machines: see wire/machines/machines.ts. */
import { MeshError, messageOf } from '../../../base/errors.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import type {
  PutMachineRequest,
  PowerRequest,
  PowerReport,
  AutoscaleRequest,
  BootRequest,
  ProvisionRequest,
} from '../../../wire/machines/machines.ts'
import {
  JOIN_TOKEN_SECRET_NAME,
  type MachineView,
  type PowerTask,
  type PowerView,
  type PowerPollResponse,
  type AutoscaleView,
  type StoredPowerCommand,
  type StoredMachine,
} from '../../../wire/machines/machines.ts'
import { NodeName } from '../../../wire/core/names.ts'
import { encryptSecrets } from '../../../wire/trust/secrets.ts'
import { stateOfMachine } from '../../power/machine-state.ts'
import type { DuePowerCommand, MachineRegistry } from '../../power/machine-registry.ts'
import { GRACEFUL_SHUTDOWN_MS } from '../../power/execute-command.ts'
import { parsePowerAddress } from '../../power/power-address.ts'
import type { SecretVault } from '../../trust/secret-vault.ts'
import {
  DISRUPTIVE_POWER_ACTIONS,
  MachineController,
  AUTOSCALE_USER,
  type MachineControllerDeps,
} from './machine-controller.ts'
import type { MembersApi } from './members-api.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'

/** Power drivers that support a graceful OS shutdown. */
const ASKS_SYSTEM = /^(?:ipmi|redfish|virsh):/

export interface PowerApiDeps extends MachineControllerDeps {
  readonly secrets: SecretVault | undefined
  readonly members: Pick<MembersApi, 'machineToken'>
  /** Throws MESH0601 if the node lacks one of these power control programs. */
  readonly checkPower: (node: string, programs: readonly string[]) => Promise<void>
}

export class PowerApi {
  readonly #deps: PowerApiDeps
  readonly #machineController: MachineController

  constructor(deps: PowerApiDeps) {
    this.#deps = deps
    this.#machineController = new MachineController(deps)
  }

  beat(): Promise<void> {
    return this.#machineController.beat()
  }

  jobsWait(): void {
    this.#machineController.jobsWait()
  }

  get #machineRegistry(): MachineRegistry {
    return this.#machineController.machineRegistry
  }

  machines(): MachineView[] {
    const nodeOn = this.#machineController.nodesHere()
    return this.#machineRegistry.machines.map((machine) => this.#view(machine, nodeOn(machine)))
  }

  machine(name: string): MachineView {
    return this.#view(this.#machineRegistry.find(name))
  }

  async put(name: string, order: PutMachineRequest, call: UserCall): Promise<MachineView> {
    const meant = parseWith(NodeName, name, 'name of a machine')
    const address = parsePowerAddress(order.power)
    const programs = [
      ...(address.kind === 'script' ? [address.name] : []),
      ...(order.console === undefined ? [] : [order.console]),
    ]
    const machineRegistry = this.#machineRegistry
    if (programs.length > 0)
      await this.#deps.checkPower(order.via ?? this.#deps.selfName(), programs)
    return this.#view(await machineRegistry.put(meant, order, callerNameOf(call)))
  }

  remove(name: string): Promise<MachineView> {
    return this.#machineController.alone(async () => {
      const view = this.#view(this.#machineRegistry.find(name))
      await this.#machineController.giveBack(name)
      await this.#machineRegistry.remove(name)
      return view
    })
  }

  async clear(name: string): Promise<MachineView> {
    return this.#view(await this.#machineRegistry.change(name, { broken: null, isOn: null }))
  }

  commands(): PowerView[] {
    return this.#machineRegistry.commands.map((command) => this.#commandView(command))
  }

  order(order: PowerRequest, call: UserCall): Promise<PowerView[]> {
    return this.#machineController.alone(() => this.#given(order, callerNameOf(call)))
  }

  async #given(...order: Parameters<MachineController['order']>): Promise<PowerView[]> {
    return (await this.#machineController.order(...order)).map((command) =>
      this.#commandView(command),
    )
  }

  scale(): AutoscaleView {
    return this.#machineController.scale()
  }

  async setScale(body: AutoscaleRequest): Promise<AutoscaleView> {
    await this.#machineRegistry.setScale(body)
    return this.scale()
  }

  /** Makes the machine network-boot from an image from now on, and join as a node of the same name. */
  async provision(name: string, { image }: ProvisionRequest, call: UserCall): Promise<PowerView[]> {
    if (image !== null) this.#machineController.startOf(image)
    return await this.#machineController.alone(async () => {
      await this.#machineRegistry.change(name, { image })
      const action = image === null ? 'cycle' : 'provision'
      return await this.#given({ machines: [name], action, force: false }, callerNameOf(call))
    })
  }

  /** Boots the machine once into another boot loader entry. */
  async boot(name: string, { entry }: BootRequest, call: UserCall): Promise<PowerView[]> {
    return await this.#machineController.alone(async () => {
      if (this.#machineController.nodesHere()(this.#machineRegistry.find(name))?.connected !== true)
        throw new MeshError('MESH0604', `no node is there on ${name}, which knows its boot loader`)
      return await this.#given(
        { machines: [name], action: 'boot', force: false },
        callerNameOf(call),
        entry,
      )
    })
  }

  /** Records the calling node's report, and returns the commands for the machines it controls. */
  work(report: PowerReport, call: UserCall): Promise<PowerPollResponse> {
    return this.#machineController.alone(() => this.#work(report, call.principal))
  }

  async #work(
    { key, isLeaving, ...report }: PowerReport,
    { user, tags }: UserCall['principal'],
  ): Promise<PowerPollResponse> {
    const free = await this.#machineController.free()
    this.#machineController.disconnect(report.ended)
    await this.#machineController.hearConsoles(report.consoles, user)
    const { due, againMs } = await this.#machineRegistry.take(
      report,
      (command) => this.#machineController.nodeFor(command) === user,
      ({ action, machine, isForced }) =>
        !isLeaving && (!DISRUPTIVE_POWER_ACTIONS.has(action) || isForced || free.has(machine)),
    )
    const allowed = user === this.#deps.selfName() ? ('all' as const) : tags
    const tasks: PowerTask[] = []
    for (const one of due)
      try {
        tasks.push(await this.#task(one, { name: user, tags: allowed, key }))
      } catch (error) {
        await this.#machineRegistry.fail(one.command, messageOf(error))
      }
    return { tasks, againMs }
  }

  async #task(
    { command, machine, isAgain }: DuePowerCommand,
    to: { readonly name: string; readonly tags: readonly string[] | 'all'; readonly key: string },
  ): Promise<PowerTask> {
    const { name, power, user, outlet, secret, by, macs, console } = machine
    const { id, action, isForced, start, entry } = command
    const task = {
      id,
      action,
      isForced,
      isAgain,
      machine: { name, macs, power, user, outlet, console },
      ...(start === null ? {} : { start }),
      ...(entry === null ? {} : { entry }),
    }
    const released =
      secret === undefined
        ? []
        : (this.#deps.secrets?.release([secret], { ...to, users: [by] }) ?? [])
    if (start !== null) {
      const token = await this.#deps.members.machineToken(name, by)
      released.push({ name: JOIN_TOKEN_SECRET_NAME, value: Buffer.from(token) })
    }
    if (released.length === 0) return task
    return { ...task, sealed: encryptSecrets(released, to.key) }
  }

  #commandView(command: StoredPowerCommand): PowerView {
    const { id, machine, action, by, state, atWallMs, endedWallMs } = command
    return {
      id,
      machine,
      action,
      by,
      state,
      at: new Date(atWallMs).toISOString(),
      endedAt: endedWallMs === null ? null : new Date(endedWallMs).toISOString(),
      note: [command.note || this.#delayOf(command), this.#nextOf(command)]
        .filter(Boolean)
        .join('; '),
    }
  }

  /** Returns a note that autoscaling may power a manually stopped machine on again. */
  #nextOf({ machine, action, state, by }: StoredPowerCommand): string {
    return state === 'done' &&
      action === 'off' &&
      by !== AUTOSCALE_USER &&
      this.#machineRegistry.find(machine).wake
      ? `on again when it is needed, unless: mesh autoscale off ${machine}`
      : ''
  }

  /** Explains an expected delay of the command; empty if there is none. */
  #delayOf({ id, machine, action, state, isForced }: StoredPowerCommand): string {
    const { power, drain, isOn } = this.#machineRegistry.find(machine)
    const next = this.#machineRegistry.nextOf(machine)
    if (state === 'waiting' && next !== undefined && next.id !== id)
      return `it comes after ${next.action}, which is ${next.state}`
    const isEmptied = drain !== null && !isForced && isOn !== false
    if (state === 'waiting' && DISRUPTIVE_POWER_ACTIONS.has(action) && isEmptied)
      return 'its node finishes its running jobs'
    return state === 'running' && action === 'off' && !isForced && ASKS_SYSTEM.test(power)
      ? `its system has ${GRACEFUL_SHUTDOWN_MS / 1000} s to shut down`
      : ''
  }

  #view(machine: StoredMachine, node = this.#machineController.nodesHere()(machine)): MachineView {
    const { name, power, user, outlet, secret, macs, by, atWallMs, broken } = machine
    const { wake, sleep, watts, wakeMs, image, console } = machine
    const next = this.#machineRegistry.nextOf(name)
    return {
      name,
      power,
      user,
      outlet,
      secret,
      macs: [...macs],
      wake,
      sleep,
      watts,
      wakeMs,
      image,
      console,
      via: this.#machineController.nodeBeside(name),
      state: stateOfMachine(machine, node?.connected === true),
      node: node?.record.name ?? null,
      note: broken ?? (next === undefined ? '' : `${next.action}: ${next.state}`),
      by,
      at: new Date(atWallMs).toISOString(),
    }
  }
}
