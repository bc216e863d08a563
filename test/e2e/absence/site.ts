/** Machines that run the real `mesh-node` and `mesh` in this process, all on one adjustable clock. */
import assert from 'node:assert/strict'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { pino } from 'pino'
import { z } from 'zod'
import { until } from '../../../scripts/cluster.ts'
import { freePort } from '../../../scripts/free-port.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { runCommandLine } from '../../../src/cli/dispatch/run-command-line.ts'
import { systemConfigIo } from '../../../src/node/config/config-io.ts'
import { startDaemon } from '../../../src/node/daemon.ts'
import type { ProcessServices, Signal } from '../../../src/node/program/node-system.ts'
import { runNode } from '../../../src/node/program/run-node.ts'
import { NodeView, Status } from '../../../src/wire/api/api.ts'
import { MemberView } from '../../../src/wire/api/members.ts'
import { systemOfKernel } from '../../../src/worker/probe/systems.ts'
import { contextOf } from '../../node/nodes-here.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { placeHelper } from '../../support/programs.ts'
import { Calendar, DAY_MS } from './calendar.ts'

export class Site implements AsyncDisposable {
  readonly #place = temporaryDirectory()
  readonly #machines: Machine[] = []
  readonly directory = this.#place.path
  readonly calendar: Calendar

  constructor(day = 0) {
    this.calendar = new Calendar(day)
  }

  /** Adds a machine without starting its node. */
  async add(name: string): Promise<Machine> {
    const ports = { nodes: await freePort(), http: await freePort() }
    const machine = new Machine(this.calendar, name, join(this.directory, name), ports)
    this.#machines.push(machine)
    return machine
  }

  async startRoot(...flags: readonly string[]): Promise<Machine> {
    const root = await this.add('root')
    await root.start('--role', 'root,store', ...flags)
    return root
  }

  /** Adds a machine that has joined with a token made with these flags. */
  async join(root: Machine, name: string, ...flags: readonly string[]): Promise<Machine> {
    const machine = await this.add(name)
    await machine.node('join', await root.token(...flags), '--name', name)
    return machine
  }

  /** Adds a person who has logged in and has no node. */
  async logIn(root: Machine, name: string): Promise<Machine> {
    const machine = await this.add(name)
    await machine.mesh('login', await root.token('--role', 'client'), '--name', name)
    machine.env['MESH_NODE'] = root.http
    return machine
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const machine of this.#machines.toReversed()) await machine.stop()
    this.#place[Symbol.dispose]()
  }
}

export class Machine {
  readonly name: string
  readonly home: string
  readonly data: string
  /** HOST:PORT for other nodes. */
  readonly address: string
  /** HOST:PORT for clients. */
  readonly http: string
  readonly env: Record<string, string>
  readonly #clock: Calendar
  #flags: readonly string[] = []
  #stop: (() => Promise<unknown>) | undefined

  constructor(clock: Calendar, name: string, home: string, ports: { nodes: number; http: number }) {
    mkdirSync(home)
    this.#clock = clock
    this.name = name
    this.home = home
    this.data = join(home, 'data')
    this.address = `127.0.0.1:${ports.nodes}`
    this.http = `127.0.0.1:${ports.http}`
    this.env = {
      HOME: home,
      MESH_DATA: this.data,
      XDG_RUNTIME_DIR: home,
      PATH: process.env['PATH'] ?? '',
    }
  }

  /** Starts the node; without flags, with those of its last start. */
  async start(...flags: readonly string[]): Promise<void> {
    if (flags.length > 0) this.#flags = flags
    placeHelper(this.data)
    const ready = Promise.withResolvers<void>()
    const listeners: ((signal: Signal) => void)[] = []
    const own = ['--name', this.name, '--listen', this.address, '--http', this.http]
    const ended = this.#runNode([...own, '--system', systemOfKernel(), ...this.#flags], {
      onSignal: (listener) => void listeners.push(listener),
      replace: () => void this.start(),
      loadDaemon: async () => ({
        startDaemon: async (deps, config) => {
          const daemon = await startDaemon(deps, config)
          this.env['MESH_SOCKET'] = daemon.ready.socket
          setImmediate(ready.resolve)
          return daemon
        },
      }),
    })
    this.#stop = () => {
      // The second signal skips the drain.
      for (const listener of [...listeners, ...listeners]) listener('SIGTERM')
      return ended
    }
    await Promise.race([ready.promise, ended.then(({ text }) => assert.fail(text))])
  }

  async stop(): Promise<void> {
    const stop = this.#stop
    this.#stop = undefined
    await stop?.()
  }

  /** Runs a command of `mesh-node`, which must succeed. */
  async node(...argv: readonly string[]): Promise<void> {
    const { code, text } = await this.#runNode(argv)
    assert.equal(code, 0, text)
  }

  async #runNode(argv: readonly string[], more: Partial<ProcessServices> = {}) {
    let text = ''
    const print = (piece: string): void => void (text += piece)
    const env = { HOME: this.home, PATH: this.env['PATH'] }
    const code = await runNode([...argv, '--data', this.data], {
      env,
      io: systemConfigIo(env, { isTty: false }),
      out: print,
      err: print,
      clock: this.#clock,
      random: systemRandom(),
      pid: process.pid,
      readInput: async () => '',
      createLogger: async () => pino({ level: 'silent' }),
      loadDaemon: () => assert.fail('no daemon is to run'),
      onSignal: () => undefined,
      onCrash: () => undefined,
      exit: (status) => assert.fail(`ended with ${status}`),
      ...more,
    })
    return { code, text }
  }

  async tryMesh(...argv: readonly string[]) {
    const [out, err] = [contextOf(this.env), contextOf()]
    const context = { ...out, stderr: err.stderr, clock: this.#clock, cwd: this.home }
    const code = await runCommandLine(context, argv)
    return { code, stdout: out.printed.join('').trim(), stderr: err.printed.join('') }
  }

  /** Runs a command of `mesh`, which must succeed, and returns its output. */
  async mesh(...argv: readonly string[]): Promise<string> {
    const { code, stdout, stderr } = await this.tryMesh(...argv)
    assert.equal(code, 0, `day ${this.#clock.day}, on ${this.name}: ${stdout}${stderr}`)
    return stdout
  }

  token(...flags: readonly string[]): Promise<string> {
    return this.mesh('token', 'create', '--quiet', ...flags)
  }

  async status(): Promise<Status> {
    return Status.parse(JSON.parse((await this.tryMesh('status', '--json')).stdout))
  }

  async nodes(): Promise<NodeView[]> {
    return z.array(NodeView).parse(JSON.parse(await this.mesh('nodes', '--json')))
  }

  /** Waits for a status that satisfies the predicate. */
  async untilStatus(what: string, is: (status: Status) => boolean): Promise<Status> {
    let last: Status | undefined
    return until(what, async () => (is((last = await this.status())) ? last : undefined)).catch(
      (cause: unknown) => {
        throw new Error(`day ${this.#clock.day}: ${JSON.stringify(last)}`, { cause })
      },
    )
  }

  async untilConnected(): Promise<void> {
    await this.untilStatus('the root', ({ root }) => root.connected && root.name !== this.name)
  }

  /** Waits until this root has given these members certificates that are not due for renewal. */
  async untilRenewed(...machines: readonly Machine[]): Promise<void> {
    await until(`the renewals of day ${this.#clock.day}`, async () => {
      const members = z.array(MemberView).parse(JSON.parse(await this.mesh('members', '--json')))
      const fresh = members.filter(
        ({ expiresAt }) => Date.parse(expiresAt) > this.#clock.wallMs() + 20 * DAY_MS,
      )
      return (
        machines.every((machine) => fresh.some(({ name }) => name === machine.name)) || undefined
      )
    })
    // The list shows the root's certificate before the root uses it. Making a bearer token waits for that.
    await this.mesh('token', 'pass')
  }

  async untilRefused(reason: RegExp): Promise<void> {
    await this.untilStatus(`${reason}`, ({ parents }) =>
      parents.some(({ error }) => reason.test(error ?? '')),
    )
  }
}
