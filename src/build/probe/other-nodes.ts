/**
 * Other nodes that run builds on this machine, by the process that each of them has for that from its start on: a
 * spawner, which works in the data directory, or an executor, whose command line names it.
 */
import { existsSync, readFileSync, readlinkSync, realpathSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import * as z from 'zod'
import { allPids, readProcess, statOf, type ProcessStat } from '../../proc/process-stat.ts'
import { LOCK_FILE } from '../../wire/machines/node-file.ts'

const SPAWNER = 'mesh-sandbox'
/** Where it works, in the data directory. */
const SPAWNER_HOME = 'sandbox'
const EXECUTOR = /\/executor-process\.[jt]s$/
const Options = z.object({ directory: z.string() })

/**
 * Data directories of the nodes that this process can see, without `data`, which is our own. Of another user's node only
 * the process may be known: `process 71`.
 */
export function otherNodes(data: string, proc = '/proc'): string[] {
  const lines = new Map(
    allPids(proc).map((pid) => {
      const line = readProcess(() => readFileSync(`${proc}/${pid}/cmdline`, 'utf8')) ?? ''
      return [pid, line.split('\0', 3)]
    }),
  )
  const isSpawner = (pid: number): boolean => lines.get(pid)?.[0] === SPAWNER
  const directories = [...lines].flatMap(([pid, words]) => {
    if (!isSpawner(pid)) return directoryOf(words) ?? []
    const stat = statOf(pid, proc)
    // Processes below a spawner are builds.
    return stat === undefined || isSpawner(stat.parent) ? [] : (homeOf(stat, proc) ?? [])
  })
  const own = readProcess(() => realpathSync(data)) ?? data
  return [...new Set(directories)].filter(
    (directory) => (readProcess(() => realpathSync(directory)) ?? directory) !== own,
  )
}

/** Undefined for a spawner of this process, and for one that measures a machine for a moment. */
function homeOf({ pid, parent }: ProcessStat, proc: string): string | undefined {
  if (parent === process.pid) return undefined
  const home = readProcess(() => readlinkSync(`${proc}/${pid}/cwd`))
  if (home === undefined) return `process ${parent}`
  const data = dirname(home)
  return basename(home) === SPAWNER_HOME && existsSync(join(data, LOCK_FILE)) ? data : undefined
}

function directoryOf([, program = '', options = '']: readonly string[]): string | undefined {
  if (!EXECUTOR.test(program)) return undefined
  try {
    return Options.safeParse(JSON.parse(options)).data?.directory
  } catch {
    return undefined // a program of this name that is not ours
  }
}
