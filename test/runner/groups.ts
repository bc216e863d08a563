/** Divides test files into processes. */
import { dirname } from 'node:path'
import { crc32 } from 'node:zlib'
import { RECORDED_SECONDS, START_SECONDS } from './durations.ts'
import { kindOf } from './kinds.ts'
import { selectionOf, type Selection, type Tier } from './tiers.ts'

/**
 * The number of processes that files share, by the first path prefix that matches. Other files share one process for
 * each folder.
 */
const SHARING: readonly (readonly [start: string, processes: number | 'each'])[] = [
  // The slowest files: they wait for leases and timeouts, or build and install a lot.
  ['test/e2e/rust', 'each'],
  ['test/e2e/storage', 'each'],
  ['test/e2e/roots/failover', 'each'],
  ['test/e2e/vm/vm', 'each'],
  ['test/e2e/partition', 'each'],
  ['test/e2e/tree-network', 'each'],
  ['test/e2e/install', 'each'],
  ['test/e2e/packages', 'each'],
  ['test/e2e/provision', 'each'],
  ['test/e2e/guides', 'each'],
  ['test/e2e/printed-lines', 'each'],
  ['test/e2e/cross', 'each'],
  ['test/e2e/images', 'each'],
  ['test/e2e/registry', 'each'],
  ['test/e2e/bucket/', 'each'],
  // These files load the daemon into their own process.
  ['test/e2e/absence/', 1],
  ['test/e2e/malice', 'each'],
  ['test/e2e/init', 'each'],
  ['test/e2e/shutdown', 'each'],
  ['test/e2e/survive-worker', 'each'],
  ['test/e2e/tree', 'each'],
  ['test/compat/', 'each'],
  ['test/web/dashboard', 'each'],
  ['test/web/job-pages', 'each'],
  ['test/web/big-mesh', 'each'],
  ['test/sim/', 1],
  ['test/e2e/', 12],
  ['test/node/', 4],
  ['test/worker/sandbox/sealed', 'each'],
  ['test/worker/jobserver/job-control', 'each'],
  // This file changes the umask of its process.
  ['test/worker/sandbox/umask', 'each'],
  ['test/worker/', 8],
  ['test/examples/', 2],
  ['test/cli/commands/commands', 'each'],
  ['test/cli/jobserver', 'each'],
  // These files modify the process environment.
  ['test/store/registry/outward', 'each'],
  ['test/client/options/moment', 'each'],
  ['test/compile/', 2],
  ['test/cli/', 2],
  ['test/scheduler/', 2],
  ['test/store/', 2],
]

/** The files of one process, and which of their tests it runs. */
export interface Group {
  readonly files: readonly string[]
  readonly selection: Selection
  /** Whether the process checks that its tests without a tag need nothing. */
  readonly isUnit: boolean
  /** The recorded time. */
  readonly seconds: number
}

function processOf(file: string): string {
  const [start, processes] = SHARING.find(([prefix]) => file.startsWith(prefix)) ?? []
  if (processes === undefined) return dirname(file).split('/')[1] ?? ''
  return processes === 'each' ? file : `${start} ${crc32(file) % processes}`
}

/**
 * Returns the groups of a tier, the longest first, so that no CPU idles at the end of a run. A file's group depends
 * only on its path and its kind, so a new file moves no other.
 */
export function groupsOf(files: readonly string[], tier: Tier): Group[] {
  const groups = new Map<string, Group>()
  for (const file of files) {
    const selection = selectionOf(file, tier)
    if (selection === undefined) continue
    const isUnit = kindOf(file) === 'unit'
    const key = [processOf(file), isUnit, selection.only, selection.except].join('\n')
    const before = groups.get(key) ?? { files: [], seconds: START_SECONDS }
    const seconds = before.seconds + (RECORDED_SECONDS.get(file) ?? 0)
    groups.set(key, { files: [...before.files, file], selection, isUnit, seconds })
  }
  return [...groups.values()].toSorted((a, b) => b.seconds - a.seconds)
}
