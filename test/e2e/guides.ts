/**
 * Runs the `console` blocks of a guide on network namespaces, and compares their output with the page. A checkout is as
 * `npm ci` leaves it, with the bundled programs in `bin`. install.test.ts covers npm.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { cleanEnv } from '../../scripts/cluster.ts'
import { MESH, MESH_NODE } from '../support/programs.ts'

const ROOT = join(import.meta.dirname, '../..')

export interface Machine {
  /** The command prefix that enters the machine's namespaces. */
  readonly within: readonly string[]
  readonly hasCheckout?: boolean
  /** The checkout's programs are in PATH. */
  readonly isInstalled?: boolean
}

interface Step {
  /** The name in the prompt. */
  readonly machine: string
  readonly command: string
  /** Lines that the output must have in this order, among others. `…` matches any text. */
  readonly shown: readonly string[]
}

function stepsOf(page: string): Step[] {
  return [...page.matchAll(/^```console\n(.*?)^```$/gms)]
    .flatMap(([, block = '']) => block.split(/^(?=\w+\$ )/m))
    .map((text) => {
      const [first = '', ...shown] = text.split('\n').filter((line) => line !== '')
      const [, machine = '', command = ''] = /^(\w+)\$ (.+)$/.exec(first) ?? assert.fail(first)
      return { machine, command, shown }
    })
}

const patternOf = (line: string): string =>
  line
    .split('…')
    .map((part) => RegExp.escape(part))
    .join('.*')

function firstMissing(shown: readonly string[], output: string): string | undefined {
  let rest = output.split('\n')
  for (const line of shown) {
    const at = rest.findIndex((printed) => new RegExp(`^${patternOf(line)}$`).test(printed))
    if (at < 0) return line
    rest = rest.slice(at + 1)
  }
  return undefined
}

/** What a reader copies from an earlier output: the line to join, its download, or its token. */
const PASTED = [
  [/curl … -o mesh && echo .* join/, /curl .* -o mesh && echo .* join/g],
  [/curl … -o mesh/, /curl .* -o mesh/g],
  [/meshjoin1_…/, /meshjoin1_\S+/g],
] as const

function pasted(command: string, earlier: string): string {
  const [shown, printed] = PASTED.find(([one]) => one.test(command)) ?? []
  if (shown === undefined || printed === undefined) return command
  return command.replace(shown, () => earlier.match(printed)?.at(-1) ?? assert.fail(command))
}

/** A shell in a process group of its own, with stdout and stderr together as in a terminal. */
class Terminal implements AsyncDisposable {
  output = ''
  readonly exited: Promise<unknown[]>
  readonly #shell
  #hasExited = false

  constructor({ within, isInstalled }: Machine, home: string, script: string) {
    const [program, ...args] = [...within, 'sh', '-c', `exec 2>&1\n${script}`]
    const env = cleanEnv({
      PATH: `${isInstalled === true ? `${home}/bin:` : ''}/usr/bin:/bin`,
      HOME: home,
      XDG_CONFIG_HOME: join(home, 'config'),
      XDG_DATA_HOME: join(home, 'data'),
      MESH_PROGRAMS: join(home, 'programs'),
      // The default on a terminal.
      MESH_LOG_FORMAT: 'pretty',
      NO_COLOR: '1',
    })
    this.#shell = spawn(program, args, {
      cwd: home,
      env,
      detached: true,
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    this.#shell.stdout.setEncoding('utf8').on('data', (text: string) => (this.output += text))
    this.exited = once(this.#shell, 'close').finally(() => (this.#hasExited = true))
  }

  /** Resolves when the output has these lines, or the shell has exited. */
  async untilShown(shown: readonly string[], signal: AbortSignal): Promise<void> {
    while (!this.#hasExited && firstMissing(shown, this.output) !== undefined)
      await Promise.race([once(this.#shell.stdout, 'data', { signal }), this.exited])
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.#hasExited && this.#shell.pid !== undefined) process.kill(-this.#shell.pid, 'SIGINT')
    await this.exited
  }
}

function makeCheckout(directory: string): void {
  mkdirSync(join(directory, 'bin'), { recursive: true })
  symlinkSync(MESH, join(directory, 'bin/mesh'))
  symlinkSync(MESH_NODE, join(directory, 'bin/mesh-node'))
  for (const name of ['examples', 'node_modules'])
    symlinkSync(join(ROOT, name), join(directory, name))
}

/** Each machine's home is below `directory`. `hosts` has the address of each host name in the page. */
export async function followGuide(
  name: string,
  {
    directory,
    machines,
    hosts = {},
    signal,
  }: {
    readonly directory: string
    readonly machines: Readonly<Record<string, Machine>>
    readonly hosts?: Readonly<Record<string, string>>
    readonly signal: AbortSignal
  },
): Promise<void> {
  await using opened = new AsyncDisposableStack()
  for (const [prompt, { hasCheckout }] of Object.entries(machines)) {
    mkdirSync(join(directory, prompt), { recursive: true })
    if (hasCheckout === true) makeCheckout(join(directory, prompt))
  }
  let page = readFileSync(join(ROOT, 'docs', name), 'utf8').replaceAll('/tmp/', `${directory}/`)
  for (const [host, address] of Object.entries(hosts)) page = page.replaceAll(host, address)
  const steps = stepsOf(page)
  assert.equal(steps.length, page.match(/^\w+\$ /gm)?.length)

  const exported = new Map<string, string>()
  let earlier = ''
  for (const { machine: prompt, command, shown } of steps) {
    const machine = machines[prompt] ?? assert.fail(`no machine ${prompt}`)
    const script = `${exported.get(prompt) ?? ''}${pasted(command, earlier)}\n`
    const terminal = opened.use(new Terminal(machine, join(directory, prompt), script))
    const report = (): string => `${prompt}$ ${command}\n${terminal.output}`
    // A server is left running.
    if (/\b(?:mesh-node|http\.server) /.test(command)) await terminal.untilShown(shown, signal)
    else assert.deepEqual(await terminal.exited, [0, null], report())
    const missing = firstMissing(shown, terminal.output)
    assert(missing === undefined, `${report()}\nhas no line: ${missing}`)
    if (command.startsWith('export ')) exported.set(prompt, script)
    earlier += terminal.output
  }
}
