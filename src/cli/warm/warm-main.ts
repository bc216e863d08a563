/**
 * The resident process, which runs one user's `mesh` commands without the cost of loading and compiling the code each
 * time. mesh-client.c starts it and owns the terminal; client/protocol.c documents the protocol.
 *
 * The arguments are the socket path, and `cc` if a compile or a build is waiting. The process exits after a working day
 * without a command, or when its socket or its program is gone.
 */
import { existsSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { dirname, join } from 'node:path'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { systemClock } from '../../base/clock.ts'
import { EXIT, messageOf } from '../../base/errors.ts'
import { forgetContents } from '../../compile/inputs/recent-contents.ts'
import { IDLE_MS, IdlePeriods, PAUSE_MS } from './idle-periods.ts'
import {
  endOldestPaused,
  PAUSED,
  removeDeadSockets,
  removeSocket,
} from '../../client/invocation/resident-sockets.ts'
import {
  CommandExitedError,
  currentCommand,
  ResidentCommandRunner,
} from './resident-command-runner.ts'
import { watchFile, watchSources } from './watch-sources.ts'
import { bytesIn, statusOf } from '../../proc/proc-fields.ts'

/** Idle timeout in a CI job, and under a preloaded library such as fakeroot, whose session it must not outlast. */
const SESSION_IDLE_MS = 15_000
/** An idle process with more memory of its own starts anew. The pages of Node's program are shared, and do not count. */
const IDLE_BYTES_MAX = 100 * 1024 * 1024
/** V8 and malloc return memory to the kernel in the background. */
const RELEASE_MS = 2_000
/** Maximum number of concurrent commands. Further commands run in their own processes. */
const COMMANDS_MAX = 4_096

const [, program = '', path = '', purpose] = process.argv
const clock = systemClock()
const commands = new Set<ResidentCommandRunner>()
let idleMs = process.env['CI'] || process.env['LD_PRELOAD'] ? SESSION_IDLE_MS : IDLE_MS
const idle = new IdlePeriods(clock, { onPause: pause, onEnd: leave })
idle.start(idleMs)
let isPaused = false
/** Whether a command has stopped the idle periods. */
let wasUsed = false

const inodeOf = (file: string): number | undefined => statSync(file, { throwIfNoEntry: false })?.ino
let inode: number | undefined
let isRetired = false
const isCheckout = program.endsWith('.ts')
const mayBeOutdated = isCheckout && !watchSources(join(dirname(program), '../..'), retire)

/** Stops accepting commands, and exits when the running commands finish. */
function retire(): void {
  if (!isRetired && holdsPlace()) rmSync(path, { force: true })
  if (isPaused) rmSync(path + PAUSED, { force: true })
  isRetired = true
  if (inode === undefined) rmSync(`${path}.start`, { force: true })
  if (commands.size === 0) leave()
}

function leave(): void {
  if (holdsPlace()) removeSocket(path)
  process.exit()
}

/** Frees what the next build does not need. What it knows of files stays, since that makes the next edit fast. */
function pause(): void {
  isPaused = true
  writeFileSync(path + PAUSED, '')
  endOldestPaused(path)
  forgetContents()
  setFlagsFromString('--expose-gc')
  runInNewContext('gc({ type: "major", flavor: "last-resort" })')
  clock.setTimer(RELEASE_MS, () => {
    if (isPaused && commands.size === 0 && ownBytes() > IDLE_BYTES_MAX) restart()
  })
}

const ownBytes = (): number => bytesIn(statusOf('self'), 'RssAnon')

/** The new process has its code loaded, and finds the digests of files in the local cache. */
function restart(): void {
  if (!holdsPlace() || !existsSync(program)) return leave()
  removeSocket(path)
  process.execve?.(process.execPath, [process.execPath, ...process.execArgv, program, path, 'cc'])
  leave()
}

/** Returns whether the socket file is still this process's, since another server may have replaced it. */
const holdsPlace = (): boolean => inodeOf(path) === inode

function serve(socket: Socket): void {
  const command = new ResidentCommandRunner(socket, {
    isFull: mayBeOutdated || commands.size >= COMMANDS_MAX,
  })
  commands.add(command)
  // A new server connects to the others only to see that they live, and sends nothing.
  socket.once('data', () => {
    wasUsed = true
    idle.stop()
    if (isPaused) rmSync(path + PAUSED, { force: true })
    isPaused = false
  })
  socket.once('close', () => {
    command.abandon()
    commands.delete(command)
    if (commands.size > 0 || !(wasUsed || isRetired)) return
    wasUsed = false
    idle.start(isRetired ? 0 : idleMs)
  })
}

/** Fails the command that threw, and retires this process because its state may be corrupt. Other commands finish. */
function onUncaught(error: unknown): void {
  // Ignore the aborted background work of a command that has already exited.
  if (error instanceof CommandExitedError) return
  const command = currentCommand.getStore()
  if (command === undefined) {
    console.error(error)
    process.exit(EXIT.internal)
  }
  retire()
  void command.fail(error)
}

async function listen(): Promise<void> {
  if (await removeDeadSockets(path)) process.exit()
  const server = createServer(serve)
  server.on('error', (error) => {
    console.error(`mesh: ${messageOf(error)}`)
    process.exit(1)
  })
  // Listen under a temporary name, so that clients never find a socket that is not listening yet.
  server.listen(`${path}.new`, () => {
    renameSync(`${path}.new`, path)
    inode = inodeOf(path)
    rmSync(`${path}.start`, { force: true })
    // A process that cannot notice its own removal must not stay for a day.
    if (![path, program].every((file) => watchFile(file, retire)))
      idle.start((idleMs = Math.min(idleMs, PAUSE_MS)))
    // Preload the most latency-sensitive commands.
    if (purpose === 'cc') void import('../commands/cc.ts')
    else void Promise.all([import('../commands/run.ts'), import('../commands/status.ts')])
  })
}

process.on('unhandledRejection', onUncaught)
process.on('uncaughtException', onUncaught)
// The bundle is a script, so top-level await is not available.
void listen()
