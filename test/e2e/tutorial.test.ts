/**
 * Runs the commands of docs/tutorial.md on two network namespaces, and compares their output with the page.
 *
 * The test starts where `npm ci` ends, with the bundled programs in `bin`. install.test.ts covers npm.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { cleanEnv } from '../../scripts/cluster.ts'
import { lacks } from '../support/needs.ts'
import { starFor } from '../support/netns.ts'
import { MESH, MESH_NODE } from '../support/programs.ts'

const ROOT = join(import.meta.dirname, '../..')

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
  line.replaceAll(/[$()*+.?[\\\]^{|}]/g, '\\$&').replaceAll('…', '.*')

function firstMissing(shown: readonly string[], output: string): string | undefined {
  let rest = output.split('\n')
  for (const line of shown) {
    const at = rest.findIndex((printed) => new RegExp(`^${patternOf(line)}$`).test(printed))
    if (at < 0) return line
    rest = rest.slice(at + 1)
  }
  return undefined
}

/** A command with `…` is pasted from the previous output, up to the flags that the reader adds to `join`. */
function pasted(command: string, previous: string): string {
  const [, head, flags = ''] = /^(.*….* join)( .*)$/.exec(command) ?? []
  if (head === undefined) return command
  const [line] = new RegExp(patternOf(head)).exec(previous) ?? assert.fail(`no line ${head}`)
  return line + flags
}

/** A shell in a process group of its own, with stdout and stderr together as in a terminal. */
class Terminal implements AsyncDisposable {
  output = ''
  readonly exited: Promise<unknown[]>
  readonly #shell
  #hasExited = false

  constructor(within: readonly string[], home: string, script: string) {
    const [program, ...args] = [...within, 'sh', '-c', `exec 2>&1\n${script}`]
    const env = cleanEnv({
      PATH: '/usr/bin:/bin',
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

test(
  'tutorial: each command works and prints what the page shows',
  { skip: lacks('curl', 'gcc', 'g++'), timeout: 600_000 },
  async (t) => {
    const star = starFor(t, 1)
    if (star === undefined) return
    await using opened = new AsyncDisposableStack()
    const directory = mkdtempSync(join(tmpdir(), 'mesh-tutorial-'))
    opened.defer(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
    makeCheckout(join(directory, 'one'))
    mkdirSync(join(directory, 'two'))
    const machines = new Map([
      ['one', { within: star.atHub, exports: '' }],
      ['two', { within: star.at(0), exports: '' }],
    ])
    const page = readFileSync(join(ROOT, 'docs/tutorial.md'), 'utf8')
    const steps = stepsOf(page.replaceAll('/tmp/', `${directory}/`))
    assert.equal(steps.length, page.match(/^\w+\$ /gm)?.length)

    let previous = ''
    for (const { machine: name, command, shown } of steps) {
      const machine = machines.get(name) ?? assert.fail(`no machine ${name}`)
      const script = machine.exports + pasted(command, previous)
      const terminal = opened.use(new Terminal(machine.within, join(directory, name), script))
      const report = (): string => `${name}$ ${command}\n${terminal.output}`
      // A node is left running.
      if (/\bmesh-node /.test(command)) await terminal.untilShown(shown, t.signal)
      else assert.deepEqual(await terminal.exited, [0, null], report())
      const missing = firstMissing(shown, terminal.output)
      assert(missing === undefined, `${report()}\nhas no line: ${missing}`)
      if (command.startsWith('export ')) machine.exports += `${command}\n`
      previous = terminal.output
    }
  },
)
