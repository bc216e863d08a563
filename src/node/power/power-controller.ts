/**
 * Runs the root's power commands for the machines that this node controls. The node fetches commands when the root
 * notifies it, so it needs no open port. Results are resent until the root acknowledges them.
 */
import { stat } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import { deadline, type Clock, type Timer } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { lazyResource, type LazyResource } from '../../base/lazy-resource.ts'
import { randomId, type Random } from '../../base/random.ts'
import {
  JOIN_TOKEN_SECRET_NAME,
  PowerPollResponse,
  type PowerReport,
  type PowerTask,
} from '../../wire/machines/machines.ts'
import { decryptSecrets } from '../../wire/trust/secrets.ts'
import { makeBoxKeys } from '../../wire/trust/sealed-box.ts'
import type { Provisioner } from './boot/provisioner.ts'
import type { PowerTarget } from './driver.ts'
import { executePowerCommand, bootFromNetwork, type PowerCommandResult } from './execute-command.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'

/** Timeout for a command, including all retries. */
const COMMAND_MS = 300_000
/** Timeout for provisioning, which includes packing and downloading the image. */
const PROVISION_MS = 1_200_000
/** Delay before a failed report to the root is retried. */
const RETRY_MS = 5_000
const NOTE_CHARS_MAX = 512

export type LocalPowerControl = Pick<PowerController, 'look' | 'checkPrograms'>

export interface PowerControllerDeps {
  readonly node: string
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  /** Sends an API request to the root as this node. Throws the root's error. */
  readonly ask: AskJson
  /** Search path for programs. */
  readonly path: string
  /** Directory of the operator's power control scripts. */
  readonly scripts: string
}

interface Secrets {
  readonly password?: string | undefined
  /** Join token for a machine that is being provisioned. */
  readonly token?: string | undefined
}

type Ended = PowerReport['ended'][number]

export class PowerController implements AsyncDisposable {
  readonly #deps: PowerControllerDeps
  readonly #boot: string
  readonly #running = new Map<string, Promise<void>>()
  readonly #ended = new Map<string, Ended>()
  /** Lines of console output that report a fatal error, by machine name. */
  readonly #consoles = new Map<string, string>()
  readonly #watches = new Map<string, ConsoleWatch>()
  readonly #lifetime = new AbortController()
  #asking: Promise<void> | undefined
  #isAskedAgain = false
  #isFinishing = false
  #provisioner: LazyResource<Provisioner> | undefined
  #again: Timer | undefined

  constructor(deps: PowerControllerDeps) {
    this.#deps = deps
    this.#boot = randomId(deps.random, 'b', 16)
  }

  /** Registers the factory for the provisioner, which is opened on the first network boot. */
  useProvisioner(open: () => Promise<Provisioner>): void {
    this.#provisioner = lazyResource(open)
  }

  /** Polls the root: reports results and fetches new commands. */
  look(): void {
    this.#isAskedAgain = true
    this.#asking ??= this.#ask().finally(() => {
      this.#asking = undefined
    })
  }

  /** Checks that the named power or console scripts exist and are executable. Throws MESH0601 otherwise. */
  async checkPrograms(names: readonly string[]): Promise<void> {
    const { node, scripts } = this.#deps
    for (const name of names) {
      const path = join(scripts, name)
      const found = await stat(path).catch((error: unknown) => {
        if (hasCode(error, 'ENOENT', 'ENOTDIR')) return undefined
        throw error
      })
      if (found?.isFile() !== true)
        throw new MeshError(
          'MESH0601',
          `${node} switches the machine, and has no program ${path}`,
          {
            hints: [`put it there on ${node}: install -D -m 755 ${name} ${path}`],
          },
        )
      if ((found.mode & 0o111) === 0)
        throw new MeshError('MESH0601', `${path} on ${node} may not be executed`, {
          hints: [`allow it there: chmod +x ${path}`],
        })
    }
  }

  /** Stops accepting commands, and waits until the running ones have finished and been reported. */
  async finish(): Promise<void> {
    this.#isFinishing = true
    await Promise.all(this.#running.values())
    await this.#asking
  }

  /** Kills running power control programs. Their effect is checked after the node's next start. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#isFinishing = true
    this.#again?.cancel()
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
    await Promise.all(this.#running.values())
    await Promise.all(this.#watches.values().map((watch) => watch.done))
    const provisioner = await this.#provisioner?.ifOpen()
    await provisioner?.[Symbol.asyncDispose]()
  }

  async #ask(): Promise<void> {
    const { clock, log, ask } = this.#deps
    while (this.#isAskedAgain && !this.#lifetime.signal.aborted) {
      this.#isAskedAgain = false
      this.#again?.cancel()
      const keys = makeBoxKeys()
      const ended = [...this.#ended.values()]
      const consoles = [...this.#consoles].map(([machine, line]) => ({ machine, line }))
      const report: PowerReport = {
        key: Buffer.from(keys.publicKey).toString('base64'),
        boot: this.#boot,
        isLeaving: this.#isFinishing,
        running: [...this.#running.keys()],
        ended,
        consoles,
      }
      let againMs: number | null = RETRY_MS
      try {
        const work = await callRoute(ask, 'POST /api/power-work', PowerPollResponse, {
          body: report,
        })
        againMs = work.againMs
        for (const { id } of ended) this.#ended.delete(id)
        for (const { machine } of consoles) this.#consoles.delete(machine)
        for (const task of work.tasks) this.#begin(task, secretsIn(task, keys))
      } catch (error) {
        log.info({ reason: messageOf(error) }, 'commands for machines could not be fetched')
        if (ended.length + consoles.length === 0) return
      }
      if (againMs !== null) this.#again = clock.setTimer(againMs, () => this.look())
    }
  }

  #begin(task: PowerTask, secrets: Secrets): void {
    const { log } = this.#deps
    const { id, action, machine } = task
    log.info({ command: id, machine: machine.name, action }, 'a machine is switched')
    const running = this.#run(task, secrets).then(
      (obeyed) => this.#end({ id, isDone: true, isBroken: false, ...obeyed }),
      (error: unknown) => {
        // Report no failure at shutdown: the killed program may have succeeded, and the next attempt checks that.
        if (this.#lifetime.signal.aborted) return
        const note = withoutPassword(messageOf(error), secrets.password)
        log.warn(
          { command: id, machine: machine.name, action, reason: note },
          'power command failed',
        )
        this.#end({ id, isDone: false, isBroken: !isMisuse(error), isOn: null, note })
      },
    )
    this.#running.set(id, running)
  }

  #end(ended: Ended): void {
    this.#running.delete(ended.id)
    this.#ended.set(ended.id, {
      ...ended,
      note: ended.note.slice(0, NOTE_CHARS_MAX).toWellFormed(),
    })
    this.look()
  }

  async #run(task: PowerTask, { password, token }: Secrets): Promise<PowerCommandResult> {
    const { clock, path, scripts } = this.#deps
    const limitMs = task.action === 'provision' ? PROVISION_MS : COMMAND_MS
    const late = (): Error =>
      new MeshError('MESH0606', `nothing came of it within ${limitMs / 60_000} min`)
    using limit = deadline(clock, limitMs, late, this.#lifetime.signal)
    const { signal } = limit
    const { user, outlet } = task.machine
    const target = { user, outlet, password }
    const { action, start, entry = '' } = task
    if (action === 'boot') {
      const { setNextBoot } = await import('./next-boot.ts')
      return { isOn: true, note: await setNextBoot(entry, { clock, signal, path }) }
    }
    // Loaded lazily, since most nodes never control power.
    const { openDriver } = await import('./open-driver.ts')
    const driver = openDriver(task.machine.power, target, { clock, signal, path, scripts })
    const fatal = this.#watch(task, target)
    const deps = { ...this.#deps, signal: AbortSignal.any([signal, fatal]) }
    if (action !== 'provision') return await executePowerCommand(driver, { ...task, action }, deps)
    if (start === undefined || token === undefined)
      throw new MeshError('MESH0604', 'the root names no boot image for the machine')
    const provisioner = await this.#provisioner?.get()
    if (provisioner === undefined) throw new MeshError('MESH0108', 'the node is starting')
    const { name, macs } = task.machine
    await provisioner.provision(
      { name, macs, token, ...start },
      () => bootFromNetwork(driver, deps),
      deps.signal,
    )
    return { isOn: true, note: 'it has its system, and joins' }
  }

  /** Returns a signal that aborts if the machine's console shows a boot failure, which is also reported to the root. */
  #watch({ action, machine }: PowerTask, target: PowerTarget): AbortSignal {
    const fatal = new AbortController()
    const { name, power, console: program } = machine
    if (program === undefined || (action !== 'on' && action !== 'provision')) return fatal.signal
    this.#watches.get(name)?.stop()
    const stopping = new AbortController()
    const read = async (): Promise<void> => {
      const { clock, path, scripts } = this.#deps
      const { openConsole } = await import('./console-watch.ts')
      const signal = AbortSignal.any([this.#lifetime.signal, stopping.signal])
      const line = await openConsole(join(scripts, program), power, target, { clock, signal, path })
      if (this.#watches.get(name) === watch) this.#watches.delete(name)
      if (line === undefined) return
      this.#deps.log.warn({ machine: name, line }, 'a machine does not start')
      fatal.abort(new MeshError('MESH0606', `its console says: ${line}`))
      this.#consoles.set(name, line)
      this.look()
    }
    const done = read().catch((err: unknown) =>
      this.#deps.log.warn({ err, machine: name }, 'a console cannot be read'),
    )
    const watch = { stop: () => stopping.abort(), done }
    this.#watches.set(name, watch)
    return fatal.signal
  }
}

interface ConsoleWatch {
  readonly stop: () => void
  readonly done: Promise<void>
}

function secretsIn({ sealed }: PowerTask, keys: ReturnType<typeof makeBoxKeys>): Secrets {
  if (sealed === undefined) return {}
  const secrets = decryptSecrets(sealed, keys)
  const find = (isToken: boolean): string | undefined => {
    const found = secrets.find(({ name }) => (name === JOIN_TOKEN_SECRET_NAME) === isToken)
    return found && Buffer.from(found.value).toString().trim()
  }
  return { password: find(false), token: find(true) }
}

/** Returns whether the error is a configuration problem, rather than a sign that the machine is broken. */
const isMisuse = (error: unknown): boolean =>
  error instanceof MeshError && /^MESH0(?:002|60[134])$/.test(error.code)

/** Redacts the password, which programs may echo in their errors. */
const withoutPassword = (text: string, password = ''): string =>
  password === '' ? text : text.replaceAll(password, '***')
