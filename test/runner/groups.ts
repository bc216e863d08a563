/** Divides test files into processes, and processes into shards. */
import { dirname } from 'node:path'
import { crc32 } from 'node:zlib'
import { secondsOf } from './durations.ts'
import { selectionOf, type Selection, type Tier } from './tiers.ts'

/**
 * The order in which files start, by path prefix, and the number of processes that they share. Other files come last,
 * in one process for each folder.
 */
const ORDER: readonly (readonly [start: string, processes: number | 'each'])[] = [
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
  ['test/e2e/tutorial', 'each'],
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
}

export const ALL: Selection = { kind: 'all' }

/**
 * Returns the groups in the order of their start; without `tier` they run all tests. A file's group depends only on its
 * path and its tags, so a new file moves no other.
 */
export function groupsOf(files: readonly string[], tier?: Tier): Group[] {
  const left = new Set(files)
  const ordered = ORDER.flatMap(([start, processes]) => {
    const own = [...left].filter((file) => file.startsWith(start))
    for (const file of own) left.delete(file)
    return [
      ...Map.groupBy(own, (file) =>
        processes === 'each' ? file : crc32(file) % processes,
      ).values(),
    ]
  })
  const others = Map.groupBy(left, (file) => dirname(file).split('/')[1]).values()
  // A filter of titles applies to a whole process.
  return [...ordered, ...others].flatMap((together) => {
    const groups = new Map<Selection['kind'], Group>()
    for (const file of together) {
      const selection = tier === undefined ? ALL : selectionOf(file, tier)
      const before = groups.get(selection.kind)?.files ?? []
      groups.set(selection.kind, { files: [...before, file], selection })
    }
    groups.delete('none')
    return [...groups.values()]
  })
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

export const secondsOfGroup = ({ files }: Group, tier?: Tier): number =>
  files.reduce((sum, file) => sum + secondsOf(file, tier && [tier]), 0)

/** Returns the groups of one shard. Each group, the longest first, goes to the shard that has the least so far. */
export function shardOf(groups: readonly Group[], { index, count }: Shard, tier?: Tier): Group[] {
  const loads = Array.from({ length: count }, () => 0)
  const own = new Set<Group>()
  const costOf = (group: Group): number => secondsOfGroup(group, tier)
  for (const group of groups.toSorted((a, b) => costOf(b) - costOf(a))) {
    const least = Math.min(...loads)
    const at = loads.indexOf(least)
    loads[at] = least + costOf(group)
    if (at === index - 1) own.add(group)
  }
  return groups.filter((group) => own.has(group))
}
