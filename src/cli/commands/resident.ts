/** `mesh resident`: lists or stops the user's resident processes. */
import { statSync } from 'node:fs'
import { basename, dirname, isAbsolute } from 'node:path'
import { sleep } from '../../base/clock.ts'
import { EXIT, MeshError } from '../../base/errors.ts'
import { plural } from '../../base/units.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { allPids, readShortFile } from '../../proc/process-stat.ts'
import { removeSocket } from '../../client/invocation/resident-sockets.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'

const STOP_MS_MAX = 10_000
const POLL_MS = 20
/** A longer runtime directory leaves no room for the name of a socket. */
const RUNTIME_BYTES_LIMIT = 56

/** Returns the socket of each process, by its pid. The directory is that of `find_place` in client/socket-path.c. */
function findResidents({ XDG_RUNTIME_DIR = '' }: Context['env']): Map<number, string> {
  const uid = process.geteuid?.()
  const isOwn =
    isAbsolute(XDG_RUNTIME_DIR) && ifAccessible(() => statSync(XDG_RUNTIME_DIR).uid) === uid
  const isUsed = isOwn && Buffer.byteLength(XDG_RUNTIME_DIR) < RUNTIME_BYTES_LIMIT
  const directory = isUsed ? `${XDG_RUNTIME_DIR}/mesh` : `/tmp/mesh-${uid}`
  const found = new Map<number, string>()
  for (const pid of allPids()) {
    const [program = '', socket = ''] =
      readShortFile(`/proc/${pid}/cmdline`)?.split('\0').slice(-4) ?? []
    if (/^warm-main\.[jt]s$/.test(basename(program)) && dirname(socket) === directory)
      found.set(pid, socket)
  }
  return found
}

export async function resident(context: Context, args: Arguments): Promise<number> {
  const { clock, env, stdout } = context
  const [verb = 'ls'] = args.operands
  if (verb !== 'ls' && verb !== 'stop')
    throw new MeshError('MESH0002', `mesh resident ${verb}: expected ls or stop`)
  const before = findResidents(env)
  const running = (): number[] => [...findResidents(env).keys()].filter((pid) => before.has(pid))
  const untilMs = clock.nowMs() + STOP_MS_MAX
  if (verb === 'stop')
    do {
      // A process that is still starting has no socket yet.
      for (const socket of before.values()) removeSocket(socket)
      await sleep(clock, POLL_MS)
    } while (running().length > 0 && clock.nowMs() < untilMs)
  const pids = running()
  const left = verb === 'stop' ? 'ends after its running commands' : 'is running'
  if (args.flag('json')) await printJson(stdout, { v: 1, pids, stopped: before.size - pids.length })
  else
    await printLines(stdout, [
      verb === 'stop'
        ? `${before.size - pids.length} stopped`
        : plural(pids.length, 'resident client'),
      ...pids.map((pid) => `process ${pid} ${left}`),
    ])
  return verb === 'stop' && pids.length > 0 ? EXIT.temporary : EXIT.ok
}
