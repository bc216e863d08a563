/** Divides test files into processes, and processes into shards. */
import { dirname } from 'node:path'
import { crc32 } from 'node:zlib'
import { recordedSecondsOf, START_SECONDS } from './durations.ts'
import { kindOf } from './kinds.ts'
import { selectionOf, TIERS, type Scope, type Selection } from './tiers.ts'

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
  ['test/sim/', 3],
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
 * Returns the groups of a scope, the longest first, so that no CPU idles at the end of a run. A file's group depends
 * only on its path and its kind, so a new file moves no other.
 */
export function groupsOf(files: readonly string[], scope: Scope): Group[] {
  const tiers = TIERS.filter((tier) => tier === scope)
  const groups = new Map<string, Group>()
  for (const file of files) {
    const selection = selectionOf(file, scope)
    if (selection === undefined) continue
    const isUnit = kindOf(file) === 'unit'
    const key = [processOf(file), isUnit, selection.only, selection.except].join('\n')
    const before = groups.get(key) ?? { files: [], seconds: START_SECONDS }
    const seconds = before.seconds + recordedSecondsOf(file, tiers.length > 0 ? tiers : TIERS)
    groups.set(key, { files: [...before.files, file], selection, isUnit, seconds })
  }
  return [...groups.values()].toSorted((a, b) => b.seconds - a.seconds)
}

export interface Shard {
  /** Counted from 1. */
  readonly index: number
  readonly count: number
}

/** Parses `2/3`. */
export function parseShard(text: string): Shard | undefined {
  const [index = 0, count = 0] = /^\d{1,3}\/\d{1,3}$/.test(text) ? text.split('/').map(Number) : []
  return index >= 1 && index <= count ? { index, count } : undefined
}

/** Returns the groups of one shard. Each group in turn goes to the shard that has the least so far. */
export function shardOf(groups: readonly Group[], { index, count }: Shard): Group[] {
  const loads = Array.from({ length: count }, () => 0)
  return groups.filter(({ seconds }) => {
    const least = Math.min(...loads)
    const at = loads.indexOf(least)
    loads[at] = least + seconds
    return at === index - 1
  })
}
