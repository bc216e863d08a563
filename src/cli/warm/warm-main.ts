/**
 * Runs commands of `mesh` for one user, each for a small program that has the terminal (mesh-client.c, which explains
 * their messages and starts this process). Its code is loaded and compiled, which is most of what a command costs.
 *
 * The arguments are the path of its socket, and `cc` if a compile waits. It ends when nobody has come for a while.
 */
import { readdirSync, renameSync, rmSync, statSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { dirname, join } from 'node:path'
import { systemClock } from '../../base/clock.ts'
import { EXIT, messageOf } from '../../base/errors.ts'
import { Left, running, WarmCommand } from './warm-command.ts'
import { watchSources } from './watch-sources.ts'

const IDLE_MS = 5 * 60_000
/** A process under fakeroot serves only that one session. */
const FAKEROOT_IDLE_MS = 15_000
/** More at once have processes of their own. */
const COMMANDS_MAX = 4_096

const [, program = '', path = '', purpose] = process.argv
const clock = systemClock()
const commands = new Set<WarmCommand>()
const idleMs = process.env['FAKEROOTKEY'] === undefined ? IDLE_MS : FAKEROOT_IDLE_MS
let end = clock.setTimer(idleMs, leave)

const inodeOf = (file: string): number | undefined => statSync(file, { throwIfNoEntry: false })?.ino
let inode: number | undefined
let isRetired = false
const isCheckout = program.endsWith('.ts')
const mayBeOutdated = isCheckout && !watchSources(join(dirname(program), '../..'), retire)

/** Running commands finish here, and new ones find another process. */
function retire(): void {
  if (!isRetired && holdsPlace()) rmSync(path, { force: true })
  isRetired = true
  if (inode === undefined) rmSync(`${path}.start`, { force: true })
  if (commands.size === 0) leave()
}

function leave(): void {
  if (holdsPlace()) {
    rmSync(path, { force: true })
    rmSync(`${path}.used`, { force: true })
  }
  process.exit()
}

/** Another process may listen there by now. */
const holdsPlace = (): boolean => inodeOf(path) === inode

function serve(socket: Socket): void {
  end.cancel()
  const command = new WarmCommand(socket, {
    isFull: mayBeOutdated || commands.size >= COMMANDS_MAX,
  })
  commands.add(command)
  socket.once('close', () => {
    command.abandon()
    commands.delete(command)
    if (commands.size === 0) end = clock.setTimer(isRetired ? 0 : idleMs, leave)
  })
}

const listens = (socket: string): Promise<boolean> =>
  new Promise((resolve) => {
    const trial = connect(socket)
    trial.once('connect', () => {
      trial.destroy()
      resolve(true)
    })
    trial.once('error', () => resolve(false))
  })

/** Removes what processes left that were killed. Returns whether another one serves this place already. */
async function tidy(): Promise<boolean> {
  const directory = dirname(path)
  for (const name of readdirSync(directory).filter((one) => /^[0-9a-f]{16}$/.test(one))) {
    const socket = join(directory, name)
    if (await listens(socket)) {
      if (socket === path) return true
    } else for (const ending of ['', '.used']) rmSync(`${socket}${ending}`, { force: true })
  }
  rmSync(`${path}.new`, { force: true })
  return false
}

/**
 * An error that a command did not catch ends that command. The others end as they would have; new ones find another
 * process, for nobody knows what the error has left in this one.
 */
function onUncaught(error: unknown): void {
  // A command need not wait for all that it began: its own process would have ended with it.
  if (error instanceof Left) return
  const command = running.getStore()
  if (command === undefined) {
    console.error(error)
    process.exit(EXIT.internal)
  }
  retire()
  void command.fail(error)
}

async function listen(): Promise<void> {
  if (await tidy()) process.exit()
  const server = createServer(serve)
  server.on('error', (error) => {
    console.error(`mesh: ${messageOf(error)}`)
    process.exit(1)
  })
  // By rename: nobody finds a socket that does not listen yet.
  server.listen(`${path}.new`, () => {
    renameSync(`${path}.new`, path)
    inode = inodeOf(path)
    rmSync(`${path}.start`, { force: true })
    // The commands that people wait for most.
    if (purpose === 'cc') void import('../commands/cc.ts')
    else void Promise.all([import('../commands/run.ts'), import('../commands/queries.ts')])
  })
}

process.on('unhandledRejection', onUncaught)
process.on('uncaughtException', onUncaught)
// In a bundle this module is a part of a script, which cannot wait.
void listen()
