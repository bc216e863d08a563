/**
 * Finds, once and by trial, where cgroups for builds can be created and which controllers work there.
 *
 * In each hierarchy, all builds of a data directory are below one cgroup named after it. That allows a common limit,
 * and lets a new executor find what a killed one left. In cgroup v2 a cgroup with processes cannot have children with
 * controllers, so a daemon that is alone in its cgroup (`Delegate=yes`) moves itself into a leaf; a daemon that shares
 * its cgroup tries to create a sibling.
 */
import { basename, dirname, join } from 'node:path'
import { hasCode, messageOf } from '../../base/errors.ts'
import { processesIn, type ControlFiles } from './control-files.ts'
import { findHierarchies, type Hierarchy } from '../../io/fs/cgroup-hierarchies.ts'

/** The limits and operations that a cgroup can apply to a whole build. */
export const CGROUP_CONTROLS = ['memory', 'processes', 'cpu', 'freeze', 'kill'] as const
export type CgroupControl = (typeof CGROUP_CONTROLS)[number]

/** A cgroup under which the cgroups of builds are created. */
export interface CgroupLocation {
  readonly version: 1 | 2
  readonly path: string
}

export interface ParentCgroups {
  readonly of: Readonly<Partial<Record<CgroupControl, CgroupLocation>>>
  /** One line for each unavailable control, with the reason. */
  readonly reasons: readonly string[]
}

/** For each control, the kernel's controller and the cgroup file that proves it is enabled. */
const PROOF: Readonly<
  Record<
    1 | 2,
    Readonly<Partial<Record<CgroupControl, readonly [controller: string, file: string]>>>
  >
> = {
  1: {
    memory: ['memory', 'memory.limit_in_bytes'],
    processes: ['pids', 'pids.max'],
    cpu: ['cpu', 'cpu.shares'],
    freeze: ['freezer', 'freezer.state'],
  },
  2: {
    memory: ['memory', 'memory.max'],
    processes: ['pids', 'pids.max'],
    cpu: ['cpu', 'cpu.weight'],
    freeze: ['', 'cgroup.freeze'],
    // Check cgroup.procs: cgroup.kill is write-only, and before Linux 5.14 processes are killed one by one.
    kill: ['', 'cgroup.procs'],
  },
}
/** The leaf cgroup that the daemon moves into, so that its original cgroup can have children. */
const LEAF = 'mesh-daemon'
const MOVE_ROUNDS_MAX = 20
/** Errors that mean this node may not subdivide a cgroup. EOPNOTSUPP is ENOTSUP in Node. */
const REFUSED = ['EACCES', 'EPERM', 'EROFS', 'EBUSY', 'ENOENT', 'ENOTSUP'] as const

/** `self` is the executor's PID, `daemon` its parent's PID, and `name` the data directory's cgroup name. */
interface GroupOwner {
  readonly self: number
  readonly daemon: number
  readonly name: string
  /** Returns the parent PID, or undefined if the process has exited or is hidden. */
  readonly parentOf: (pid: number) => number | undefined
}

/** Creates or finds the parent cgroups of this data directory. `removeEmptyCgroups` removes empty ones. */
export function findParentCgroups(files: ControlFiles, owner: GroupOwner): ParentCgroups {
  const of: Partial<Record<CgroupControl, CgroupLocation>> = {}
  const reasons: string[] = []
  const hierarchies = findHierarchies((path) => files.read(path))
  // Try v2 first: it freezes and kills better, even if the limits come from v1.
  for (const hierarchy of hierarchies.toSorted((a, b) => b.version - a.version)) {
    const wanted = CGROUP_CONTROLS.filter((control) => {
      const [controller = '-'] = PROOF[hierarchy.version][control] ?? []
      return (
        of[control] === undefined &&
        controller !== '-' &&
        (hierarchy.version === 2 || hierarchy.controllers.includes(controller))
      )
    })
    if (wanted.length === 0) continue
    try {
      const path =
        hierarchy.version === 2
          ? makeV2(files, hierarchy, owner)
          : makeGroup(files, join(hierarchy.own, owner.name))
      const trial = makeGroup(files, join(path, `trial-${owner.self}`))
      for (const control of wanted) {
        const [controller = '', file = ''] = PROOF[hierarchy.version][control] ?? []
        if (files.read(join(trial, file)) !== undefined)
          of[control] = { version: hierarchy.version, path }
        else if (controller !== '')
          reasons.push(
            `${control}: the ${controller} controller is not given to ${dirname(path)} (version ${hierarchy.version})`,
          )
      }
      files.remove(trial)
    } catch (error) {
      reasons.push(
        `${wanted.join(', ')}: no cgroup of version ${hierarchy.version} can be created: ${messageOf(error)}`,
      )
    }
  }
  // v1 has no `cgroup.kill`, but any v1 cgroup lists the processes to kill.
  const any = of.freeze ?? of.processes ?? of.memory ?? of.cpu
  if (of.kill === undefined && any !== undefined) of.kill = any
  const missing = CGROUP_CONTROLS.filter((control) => of[control] === undefined)
  const reasonOf = (control: CgroupControl): string | undefined =>
    reasons.find((reason) => reason.split(':')[0]?.split(', ').includes(control) === true)
  const unmounted = missing.filter((control) => reasonOf(control) === undefined)
  return {
    of,
    // Controls that are unavailable for the same reason get identical text, so that it can be deduplicated.
    reasons: missing.map(
      (control) => reasonOf(control) ?? `${unmounted.join(', ')}: no cgroups are mounted`,
    ),
  }
}

/** Removes an executor's cgroup and its children, except those that still have processes. */
export function removeEmptyCgroups(files: ControlFiles, path: string): void {
  for (const group of [...files.groupsIn(path).map((name) => join(path, name)), path]) {
    try {
      files.remove(group)
    } catch (error) {
      if (!hasCode(error, 'EBUSY', 'ENOENT', 'ENOTEMPTY', 'EACCES', 'EPERM')) throw error
    }
  }
}

export function parentCgroupPaths({ of }: ParentCgroups): string[] {
  return [...new Set(CGROUP_CONTROLS.flatMap((control) => of[control]?.path ?? []))]
}

function makeGroup(files: ControlFiles, path: string): string {
  try {
    files.make(path)
  } catch (error) {
    if (!hasCode(error, 'EEXIST')) throw error
  }
  return path
}

/** Creates the v2 parent cgroup, preferably with the memory controller. Without it, freeze and kill still work. */
function makeV2(files: ControlFiles, hierarchy: Hierarchy, owner: GroupOwner): string {
  let second: string | undefined
  let failure: unknown
  for (const base of basesOf(files, hierarchy, owner)) {
    try {
      giveControllers(files, base)
      const path = makeGroup(files, join(base, owner.name))
      giveControllers(files, path)
      if (givenBy(files, path).includes('memory')) {
        if (second !== undefined) files.remove(second)
        return path
      }
      if (second === undefined) second = path
      else files.remove(path)
    } catch (error) {
      failure ??= error
    }
  }
  if (second === undefined) throw failure
  return second
}

/** Yields the cgroups in which the common parent of all build cgroups could be created, best first. */
function* basesOf(
  files: ControlFiles,
  { own, top }: Hierarchy,
  owner: GroupOwner,
): Generator<string> {
  // A restarted executor: the daemon has already moved into its leaf cgroup.
  if (basename(own) === LEAF) {
    yield dirname(own)
    return
  }
  if (!isRoot(files, own) && isAllOurs(files, own, owner)) moveIntoLeaf(files, own)
  yield own
  if (own !== top) yield dirname(own)
}

/** Returns true if the cgroup contains only the daemon, the executor, their descendants and a container's init. */
function isAllOurs(files: ControlFiles, path: string, owner: GroupOwner): boolean {
  const pids = processesIn(files, path)
  if (!pids.includes(owner.self)) return false
  const strangers = pids.filter((pid) => !isOurs(pid, owner))
  if (strangers.length === 0) return true
  // A process that has just exited has no parent and looks foreign, so list the processes again.
  const now = processesIn(files, path)
  return strangers.every((pid) => !now.includes(pid))
}

function isOurs(pid: number, { self, daemon, parentOf }: GroupOwner): boolean {
  if (pid === 1) return true
  for (let at: number | undefined = pid; at !== undefined && at > 1; at = parentOf(at))
    if (at === self || at === daemon) return true
  return false
}

function moveIntoLeaf(files: ControlFiles, own: string): void {
  try {
    const leaf = makeGroup(files, join(own, LEAF))
    // Repeat, because a process may fork before it is moved.
    for (let round = 0; round < MOVE_ROUNDS_MAX; round += 1) {
      const pids = processesIn(files, own)
      if (pids.length === 0) return
      for (const pid of pids) moveTo(files, leaf, pid)
    }
  } catch (error) {
    // The cgroup is not delegated to us. Creating a sibling may still work.
    if (!hasCode(error, ...REFUSED)) throw error
  }
}

function moveTo(files: ControlFiles, group: string, pid: number): void {
  try {
    files.write(join(group, 'cgroup.procs'), `${pid}`)
  } catch (error) {
    // The process has ended.
    if (!hasCode(error, 'ESRCH')) throw error
  }
}

/** Returns the controllers that are enabled for the cgroup's children. */
const givenBy = (files: ControlFiles, path: string): string[] =>
  (files.read(join(path, 'cgroup.subtree_control')) ?? '').trim().split(' ')

/** Enables controllers for the cgroup's children one at a time, so that one failure does not block the rest. */
function giveControllers(files: ControlFiles, path: string): void {
  // Skip a cgroup with processes: the kernel would enable threaded controllers, then let no process join its children.
  if (!isRoot(files, path) && processesIn(files, path).length > 0) return
  const present = (files.read(join(path, 'cgroup.controllers')) ?? '').trim().split(' ')
  const given = givenBy(files, path)
  for (const name of ['memory', 'pids', 'cpu']) {
    if (!present.includes(name) || given.includes(name)) continue
    try {
      files.write(join(path, 'cgroup.subtree_control'), `+${name}`)
    } catch (error) {
      // The cgroup is not delegated to us. A later probe finds which controllers are available anyway.
      if (!hasCode(error, ...REFUSED)) throw error
    }
  }
}

/** Detects the real root cgroup, which has no `cgroup.type` and may hold both processes and children. */
const isRoot = (files: ControlFiles, path: string): boolean =>
  files.read(join(path, 'cgroup.type')) === undefined
