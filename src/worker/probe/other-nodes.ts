/**
 * Finds other nodes that run builds on this machine. Each has either a spawner, whose working directory is in its data
 * directory, or an executor process, whose command line names that directory.
 */
import { existsSync, readFileSync, readlinkSync, realpathSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import * as z from 'zod'
import { allPids, readUnlessExited, statOf, type ProcessStat } from '../../proc/process-stat.ts'
import { LOCK_FILE } from '../../wire/machines/node-file.ts'

const SPAWNER = 'mesh-sandbox'
/** The spawner's working directory, relative to the data directory. */
const SPAWNER_HOME = 'sandbox'
const EXECUTOR = /\/executor-process\.[jt]s$/
const Options = z.object({ directory: z.string() })

/** Returns the data directories of visible nodes other than `data`. Another user's node may show as `process 71`. */
export function findColocatedNodes(data: string, proc = '/proc'): string[] {
  const lines = new Map(
    allPids(proc).map((pid) => {
      const line = readUnlessExited(() => readFileSync(`${proc}/${pid}/cmdline`, 'utf8')) ?? ''
      return [pid, line.split('\0', 3)]
    }),
  )
  const isSpawner = (pid: number): boolean => lines.get(pid)?.[0] === SPAWNER
  const directories = [...lines].flatMap(([pid, words]) => {
    if (!isSpawner(pid)) return directoryOf(words) ?? []
    const stat = statOf(pid, proc)
    // Skip a spawner's forked children: they have its name, but are builds.
    return stat === undefined || isSpawner(stat.parent) ? [] : (homeOf(stat, proc) ?? [])
  })
  const own = readUnlessExited(() => realpathSync(data)) ?? data
  return [...new Set(directories)].filter(
    (directory) => (readUnlessExited(() => realpathSync(directory)) ?? directory) !== own,
  )
}

/** Returns a spawner's data directory; undefined for this process's spawner, or one that only probes the machine. */
function homeOf({ pid, parent }: ProcessStat, proc: string): string | undefined {
  if (parent === process.pid) return undefined
  const home = readUnlessExited(() => readlinkSync(`${proc}/${pid}/cwd`))
  if (home === undefined) return `process ${parent}`
  const data = dirname(home)
  return basename(home) === SPAWNER_HOME && existsSync(join(data, LOCK_FILE)) ? data : undefined
}

function directoryOf([, program = '', options = '']: readonly string[]): string | undefined {
  if (!EXECUTOR.test(program)) return undefined
  try {
    return Options.safeParse(JSON.parse(options)).data?.directory
  } catch {
    return undefined // An unrelated program with the same name as mesh's spawner.
  }
}
