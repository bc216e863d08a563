/** A Debian machine with systemd as process 1, which a test uses over SSH as an administrator or a user would. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createReadStream } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import type { Finished } from '../../../scripts/cluster.ts'

/** The ordinary user of each machine but those of arm64. */
export const USER = 'ann'
/** Bounds each command and each wait. An emulated machine on a busy host needs minutes to unpack mesh. */
const LIMIT_S = Number(process.env['MESH_MACHINES_LIMIT_S'] ?? 900)
const POLL_MS = 200

/** What differs between a container and an emulated machine. */
export interface Backend {
  /** Starts the machine. Resolves with its console's output when it has ended, also for a reboot. */
  run(): Promise<string>
  /** Ends the machine as a power cut would, and frees what it has used on the host. */
  stop(): void
}

export interface Access {
  readonly name: string
  readonly address: string
  /** A command prefix that enters a network namespace from which the machine can be reached. */
  readonly within: readonly string[]
  /** The private key with which all accounts log in. */
  readonly key: string
}

export class Machine {
  readonly name: string
  readonly address: string
  readonly #access: Access
  readonly #backend: Backend
  #ended: Promise<string> = Promise.resolve('')

  constructor(access: Access, backend: Backend) {
    this.name = access.name
    this.address = access.address
    this.#access = access
    this.#backend = backend
  }

  /** Resolves when users can log in. */
  async boot(): Promise<void> {
    let output: string | undefined
    this.#ended = this.#backend.run().then((text) => (output = text))
    const endMs = performance.now() + LIMIT_S * 1000
    for (;;) {
      const { code, stderr } = await this.run('! test -e /run/nologin')
      if (code === 0) return
      if (output !== undefined) throw new Error(`${this.name} did not boot: ${stderr}\n${output}`)
      if (performance.now() > endMs) this.stop()
      await delay(POLL_MS)
    }
  }

  async reboot(): Promise<void> {
    // The connection may end before the command does.
    await this.run('systemctl reboot')
    await this.#ended
    await this.boot()
  }

  /** Runs a script in a new login, and stops at its first failure. */
  run(script: string, user = 'root'): Promise<Finished> {
    return this.#ssh(user, `timeout ${LIMIT_S} bash -lec ${quoted(script)}`)
  }

  /** Like `run`, but returns both streams as one text, and throws if the script fails. */
  async output(script: string, user = 'root'): Promise<string> {
    const { code, stdout, stderr } = await this.run(`exec 2>&1\n${script}`, user)
    if (code === 0) return stdout.trim()
    const { stdout: journal } = await this.run('journalctl -b -n 40 -t mesh-node -t systemd')
    throw new Error(
      `${user}@${this.name}: ${script}\nended with ${code}:\n${stdout}${stderr}\n${journal}`,
    )
  }

  /** Repeats a script until it succeeds. */
  async until(script: string, user = 'root'): Promise<void> {
    await this.output(`until bash -ec ${quoted(script)} >/dev/null 2>&1; do sleep 0.3; done`, user)
  }

  async write(path: string, text: string, user = 'root'): Promise<void> {
    await this.output(`mkdir -p "$(dirname ${path})"; printf %s ${quoted(text)} >${path}`, user)
  }

  /** Copies a file of the host to the machine, as an executable of root. */
  async copy(from: string, path: string): Promise<void> {
    const script = `mkdir -p "$(dirname ${path})" && cat >${path} && chmod 755 ${path}`
    const { code, stderr } = await this.#ssh('root', script, from)
    if (code !== 0) throw new Error(`${from} was not copied to ${this.name}: ${stderr}`)
  }

  stop(): void {
    this.#backend.stop()
  }

  async #ssh(user: string, command: string, input?: string): Promise<Finished> {
    const { within, key, address } = this.#access
    const options = [
      'BatchMode=yes',
      'IdentitiesOnly=yes',
      'StrictHostKeyChecking=no',
      'UserKnownHostsFile=/dev/null',
      'LogLevel=ERROR',
      'KexAlgorithms=curve25519-sha256',
      'ServerAliveInterval=60',
    ].flatMap((option) => ['-o', option])
    const [program = '', ...args] = [...within, 'ssh', '-F', 'none', '-i', key, ...options]
    const child = spawn(program, [...args, `${user}@${address}`, command])
    // The exit code tells of a connection that has ended early.
    child.stdin.on('error', () => undefined)
    if (input === undefined) child.stdin.end()
    else createReadStream(input).pipe(child.stdin)
    let [stdout, stderr] = ['', '']
    child.stdout.setEncoding('utf8').on('data', (text: string) => (stdout += text))
    child.stderr.setEncoding('utf8').on('data', (text: string) => (stderr += text))
    await once(child, 'close')
    return { code: child.exitCode ?? 128, stdout, stderr }
  }
}

const quoted = (text: string): string => `'${text.replaceAll("'", String.raw`'\''`)}'`
