/** Finds other nodes that run builds on this machine. Each has a spawner, whose working directory is in its data directory. */
import { existsSync, readFileSync, readlinkSync, realpathSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { allPids, readUnlessExited, statOf, type ProcessStat } from '../../proc/process-stat.ts'
import { LOCK_FILE } from '../../wire/machines/node-file.ts'

const SPAWNER = 'mesh-sandbox'
/** The spawner's working directory, relative to the data directory. */
const SPAWNER_HOME = 'sandbox'

/** Returns the data directories of visible nodes other than `data`. Another user's node may show as `process 71`. */
export function findColocatedNodes(data: string, proc = '/proc'): string[] {
  const spawners = new Set(
    allPids(proc).filter((pid) =>
      readUnlessExited(() => readFileSync(`${proc}/${pid}/cmdline`, 'utf8'))?.startsWith(
        `${SPAWNER}\0`,
      ),
    ),
  )
  const directories = [...spawners].flatMap((pid) => {
    const stat = statOf(pid, proc)
    // Skip a spawner's forked children: they have its name, but are builds.
    return stat === undefined || spawners.has(stat.parent) ? [] : (homeOf(stat, proc) ?? [])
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
