/** Runs a command as a transparent child process: it inherits the streams, and signals and the exit code are forwarded. */
import { spawn } from 'node:child_process'
import { closeSync, constants as fileConstants, openSync } from 'node:fs'
import { constants } from 'node:os'
import { escapeForEnvCommand } from '../../base/env-command.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import { shellQuote } from '../../base/quote.ts'
import type { Context } from '../../client/invocation/context.ts'
import { waitingParent } from '../../install/c-client.ts'
import { findProgram } from '../../io/fs/find-program.ts'
import { signalThroughParent } from '../../proc/signal-processes.ts'
import { originalBytesOf } from '../terminal/caller-environment.ts'
import { inheritedDescriptors } from './inherited-descriptors.ts'

/** Exit codes as used by `env` and shells. */
const EXIT_NOT_FOUND = 127
const EXIT_NOT_EXECUTABLE = 126
/** The usual limit, on which programs that use select() or close all descriptors rely. */
const OPEN_FILES_DEFAULT = 1024
const FORWARDED = ['SIGTERM', 'SIGHUP', 'SIGUSR1', 'SIGUSR2'] as const
/** Signals that a terminal sends to the whole foreground process group, including the child. */
const FROM_TERMINAL = ['SIGINT', 'SIGQUIT'] as const

export interface CommandOptions {
  readonly words: readonly string[]
  readonly env: Readonly<Record<string, string | undefined>>
  readonly cwd: string
  /** A file to open read-write at these two descriptors in the child. */
  readonly open?: { readonly path: string; readonly at: readonly [number, number] } | undefined
  /** Whether the terminal delivers Ctrl-C to the child directly. */
  readonly hasTerminal: boolean
  /** Called if the command's parent gets SIGINT. */
  readonly onInterrupt?: () => void
}

export interface SpawningContext extends Context {
  /** In the resident process: has the caller run a command as its own child, and returns the exit code. */
  readonly spawn?: (options: CommandOptions) => Promise<number>
}

/** Runs the command and returns its exit code. `problem` is set if it could not be started. */
export async function runCommand(
  options: CommandOptions,
  spawnInCaller?: SpawningContext['spawn'],
): Promise<{ readonly code: number; readonly signal?: number; readonly problem?: string }> {
  const { words, env, cwd } = options
  const [command = ''] = words
  try {
    findProgram(command, { path: env['PATH'] ?? '/usr/bin:/bin', cwd })
  } catch (error) {
    return hasCode(error, 'ENOENT')
      ? { code: EXIT_NOT_FOUND, problem: `${command}: not found` }
      : { code: EXIT_NOT_EXECUTABLE, problem: `${command}: cannot be executed` }
  }
  if (spawnInCaller !== undefined) return { code: await spawnInCaller(options) }
  const { open } = options
  const opened = new Map(open?.at.map((fd) => [fd, openSync(open.path, fileConstants.O_RDWR)]))
  const passed = new Map([
    ...inheritedDescriptors(process.env).map((fd) => [fd, fd] as const),
    ...opened,
  ])
  const stdio = Array.from({ length: Math.max(2, ...passed.keys()) + 1 }, (_, fd) =>
    fd <= 2 ? 'inherit' : (passed.get(fd) ?? 'ignore'),
  )
  const parent = waitingParent()
  using forwarding = new DisposableStack()
  for (const signal of [...FORWARDED, ...FROM_TERMINAL]) {
    const isTheirs = options.hasTerminal && FROM_TERMINAL.some((name) => name === signal)
    const listener = (): void => {
      if (signal === 'SIGINT') options.onInterrupt?.()
      if (!isTheirs) signalThroughParent(child, parent, signal)
    }
    process.on(signal, listener)
    forwarding.defer(() => void process.off(signal, listener))
  }
  // Spawn after installing the handlers, or an early signal would kill this process and orphan the child.
  const variables = Object.entries(env).flatMap(([name, value]) =>
    value === undefined ? [] : [`${name}=${value}`],
  )
  const all = [...variables, ...escapeForEnvCommand(words)]
  const [program = '', ...args] = [...parent.words, '/bin/sh', '-c', scriptFor(all), 'sh', ...all]
  const child = spawn(program, args, { stdio, env: {}, cwd })
  for (const fd of opened.values()) closeSync(fd)
  return await new Promise((resolve) => {
    child.once('error', (error) => {
      if (child.pid === undefined)
        resolve({ code: EXIT_NOT_EXECUTABLE, problem: `${command}: ${messageOf(error)}` })
    })
    child.once('close', (code, signal) => {
      const number = signal === null ? 0 : constants.signals[signal]
      resolve(code === null ? { code: 128 + number, signal: number } : { code })
    })
  })
}

/** Undoes what Node has changed: SIGHUP, the limit of open files, and words that are not UTF-8. */
function scriptFor(words: readonly string[]): string {
  const originals = words.map(originalBytesOf)
  const restored = (): string[] =>
    originals.map((bytes, at) => (bytes === undefined ? `"\${${at + 1}}"` : quoteBytes(bytes)))
  return [
    ...(process.env['MESH_NOHUP'] === '1' ? ["trap '' HUP"] : []),
    `ulimit -Sn ${Number(process.env['MESH_OPEN_FILES']) || OPEN_FILES_DEFAULT} 2>/dev/null`,
    // With `env -i`, the command inherits no variable of the shell.
    `exec /usr/bin/env -i -- ${originals.some(Boolean) ? restored().join(' ') : '"$@"'}`,
  ].join('; ')
}

const quoteBytes = (bytes: Buffer): string =>
  shellQuote(bytes.toString('latin1')).replaceAll(
    /[\x80-\xff]/g,
    (byte) => `'"$(printf '\\${byte.charCodeAt(0).toString(8)}')"'`,
  )
