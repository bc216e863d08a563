/**
 * Switches the machines beside this node, as the root wants it. The node fetches the commands itself, when the root says
 * that there are some: no port is open for it. What was done is told until the root has heard it.
 */
import { stat } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import { deadline, type Clock, type Timer } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { onDemand, type OnDemand } from '../../base/on-demand.ts'
import { randomId, type Random } from '../../base/random.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import {
  JOIN_TOKEN,
  PowerWork,
  type PowerReport,
  type PowerTask,
} from '../../wire/machines/machines.ts'
import { openReleased } from '../../wire/trust/secrets.ts'
import { makeBoxKeys } from '../../wire/trust/sealed-box.ts'
import type { Provisioner } from './boot/provisioner.ts'
import type { PowerTarget } from './driver.ts'
import { obey, startFromNetwork, type Obeyed } from './obey.ts'

/** All tries of one command together. */
const COMMAND_MS = 300_000
/** The same for a machine that fetches its system, which may have to be packed before. */
const PROVISION_MS = 1_200_000
/** Until the root is told again what it has not heard. */
const RETRY_MS = 5_000
const NOTE_CHARS_MAX = 512

/** What the owner of requests has of it. */
export type BesideNode = Pick<PowerController, 'look' | 'checkPrograms'>

export interface PowerControllerDeps {
  /** The name of this node. */
  readonly node: string
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  /** Sends an order of this node to the root. Throws what that refuses with. */
  readonly ask: (path: string, body: string) => Promise<unknown>
  /** Where programs are looked for. */
  readonly path: string
  /** The directory of the operator's own scripts. */
  readonly scripts: string
}

interface Secrets {
  readonly password?: string | undefined
  /** For a machine that is to join. */
  readonly token?: string | undefined
}

type Ended = PowerReport['ended'][number]

export class PowerController implements AsyncDisposable {
  readonly #deps: PowerControllerDeps
  readonly #boot: string
  readonly #running = new Map<string, Promise<void>>()
  readonly #ended = new Map<string, Ended>()
  /** By machine: the fatal line of its console. */
  readonly #consoles = new Map<string, string>()
  /** What reads consoles, by machine. */
  readonly #watches = new Map<string, ConsoleWatch>()
  readonly #lifetime = new AbortController()
  #asking: Promise<void> | undefined
  #isAskedAgain = false
  #isFinishing = false
  #provisioner: OnDemand<Provisioner> | undefined
  #again: Timer | undefined

  constructor(deps: PowerControllerDeps) {
    this.#deps = deps
    this.#boot = randomId(deps.random, 'b', 16)
  }

  /** Opens what machines start from that start from the network, when the first one does. */
  useProvisioner(open: () => Promise<Provisioner>): void {
    this.#provisioner = onDemand(open)
  }

  /** The root may have something to do, or may not know yet what was done. */
  look(): void {
    this.#isAskedAgain = true
    this.#asking ??= this.#ask().finally(() => {
      this.#asking = undefined
    })
  }

  /** Programs that switch machines, or print their consoles. Throws MESH0601 for one that cannot be started here. */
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

  /** Takes nothing new; resolves when what runs has ended, and the root has heard of it. */
  async finish(): Promise<void> {
    this.#isFinishing = true
    await Promise.all(this.#running.values())
    await this.#asking
  }

  /** Programs that still run are ended: the next start of the node looks at what they did. */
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
        const answer = await ask('/api/power-work', JSON.stringify(report))
        const work = parseWith(PowerWork, answer, 'commands for machines')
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
        // A killed program may have done its work: whoever runs next has to look.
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

  async #run(task: PowerTask, { password, token }: Secrets): Promise<Obeyed> {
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
    // Most nodes never switch a machine.
    const { openDriver } = await import('./open-driver.ts')
    const driver = openDriver(task.machine.power, target, { clock, signal, path, scripts })
    const fatal = this.#watch(task, target)
    const deps = { ...this.#deps, signal: AbortSignal.any([signal, fatal]) }
    if (action !== 'provision') return await obey(driver, { ...task, action }, deps)
    if (start === undefined || token === undefined)
      throw new MeshError('MESH0604', 'the root names no boot image for the machine')
    const provisioner = await this.#provisioner?.get()
    if (provisioner === undefined) throw new MeshError('MESH0108', 'the node is starting')
    const { name, macs } = task.machine
    await provisioner.provision(
      { name, macs, token, ...start },
      () => startFromNetwork(driver, deps),
      deps.signal,
    )
    return { isOn: true, note: 'it has its system, and joins' }
  }

  /** Aborts when the console of a machine that starts tells that it will not come up. The root hears of it too. */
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
  const secrets = openReleased(sealed, keys)
  const find = (isToken: boolean): string | undefined => {
    const found = secrets.find(({ name }) => (name === JOIN_TOKEN) === isToken)
    return found && Buffer.from(found.value).toString().trim()
  }
  return { password: find(false), token: find(true) }
}

/** It cannot be done that way, or something for it is missing: the machine was not asked. */
const isMisuse = (error: unknown): boolean =>
  error instanceof MeshError && /^MESH0(?:002|60[134])$/.test(error.code)

/** Programs like to repeat what they were given. */
const withoutPassword = (text: string, password = ''): string =>
  password === '' ? text : text.replaceAll(password, '***')
