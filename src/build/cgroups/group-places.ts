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
import { findHierarchies, type Hierarchy } from './hierarchies.ts'

/** What can be done to all processes of a build together. */
export const CONTROLS = ['memory', 'processes', 'cpu', 'freeze', 'kill'] as const
export type Control = (typeof CONTROLS)[number]

/** A group below which those of builds are made. */
export interface GroupPlace {
  readonly version: 1 | 2
  readonly path: string
}

export interface GroupPlaces {
  readonly of: Readonly<Partial<Record<Control, GroupPlace>>>
  /** Why each of the others cannot be controlled, one line each. */
  readonly reasons: readonly string[]
}

/** Name of the kernel's controller, and the file in a group that proves it to be there. */
const PROOF: Readonly<
  Record<1 | 2, Readonly<Partial<Record<Control, readonly [controller: string, file: string]>>>>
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
    // Processes are killed by cgroup.kill, which cannot be read for this check, or one by one before Linux 5.14.
    kill: ['', 'cgroup.procs'],
  },
}
/** Where a daemon goes that makes room for groups below its own. */
const LEAF = 'mesh-daemon'
const MOVE_ROUNDS_MAX = 20
/** Errors by which the kernel refuses to let this node divide a group. EOPNOTSUPP is ENOTSUP in Node. */
const REFUSED = ['EACCES', 'EPERM', 'EROFS', 'EBUSY', 'ENOENT', 'ENOTSUP'] as const

/** Whose groups they are: `self` runs the builds, `daemon` started it, `name` is that of the data directory. */
interface GroupOwner {
  readonly self: number
  readonly daemon: number
  readonly name: string
  /** Undefined for a process that is gone or hidden. */
  readonly parentOf: (pid: number) => number | undefined
}

/** Makes the groups of this data directory, or finds them. Those that stay empty are removed by `removeUnused`. */
export function findPlaces(files: ControlFiles, owner: GroupOwner): GroupPlaces {
  const of: Partial<Record<Control, GroupPlace>> = {}
  const reasons: string[] = []
  const hierarchies = findHierarchies(files)
  // Version 2 first: it freezes and kills better, also where the limits are those of version 1.
  for (const hierarchy of hierarchies.toSorted((a, b) => b.version - a.version)) {
    const wanted = CONTROLS.filter((control) => {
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
  // Version 1 has no file for it, but any of its groups names its processes.
  const any = of.freeze ?? of.processes ?? of.memory ?? of.cpu
  if (of.kill === undefined && any !== undefined) of.kill = any
  const missing = CONTROLS.filter((control) => of[control] === undefined)
  const reasonOf = (control: Control): string | undefined =>
    reasons.find((reason) => reason.split(':')[0]?.split(', ').includes(control) === true)
  const unmounted = missing.filter((control) => reasonOf(control) === undefined)
  return {
    of,
    // One text for all controls that it is the reason for, so that it is told once.
    reasons: missing.map(
      (control) => reasonOf(control) ?? `${unmounted.join(', ')}: no cgroups are mounted`,
    ),
  }
}

/** Removes the group of an executor with those of its builds, as far as no process is in them. */
export function removeUnused(files: ControlFiles, path: string): void {
  for (const group of [...files.groupsIn(path).map((name) => join(path, name)), path]) {
    try {
      files.remove(group)
    } catch (error) {
      if (!hasCode(error, 'EBUSY', 'ENOENT', 'ENOTEMPTY', 'EACCES', 'EPERM')) throw error
    }
  }
}

/** Each place once. */
export function pathsOf({ of }: GroupPlaces): string[] {
  return [...new Set(CONTROLS.flatMap((control) => of[control]?.path ?? []))]
}

/** Makes a group, or takes one that is there. */
function makeGroup(files: ControlFiles, path: string): string {
  try {
    files.make(path)
  } catch (error) {
    if (!hasCode(error, 'EEXIST')) throw error
  }
  return path
}

/** The first place that limits what is in it; else the first at all, where builds can be frozen and killed. */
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

/** Groups in which one of ours may be made, best first. */
function* basesOf(
  files: ControlFiles,
  { own, isTop }: Hierarchy,
  owner: GroupOwner,
): Generator<string> {
  // An executor that was started again by a daemon that has moved already.
  if (basename(own) === LEAF) {
    yield dirname(own)
    return
  }
  if (!isRoot(files, own) && isAllOurs(files, own, owner)) moveIntoLeaf(files, own)
  yield own
  if (!isTop) yield dirname(own)
}

/** The group holds only the daemon, what it and the executor started, and the init of a container that holds only us. */
function isAllOurs(files: ControlFiles, path: string, owner: GroupOwner): boolean {
  const pids = processesIn(files, path)
  if (!pids.includes(owner.self)) return false
  const strangers = pids.filter((pid) => !isOurs(pid, owner))
  if (strangers.length === 0) return true
  // A process that has ended since then has no parent any more.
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
    // A process that one of them starts before it is moved itself is found in the next round.
    for (let round = 0; round < MOVE_ROUNDS_MAX; round += 1) {
      const pids = processesIn(files, own)
      if (pids.length === 0) return
      for (const pid of pids) moveTo(files, leaf, pid)
    }
  } catch (error) {
    // Not given to us to divide: a group beside it may be.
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

/** What the groups in this one have. */
const givenBy = (files: ControlFiles, path: string): string[] =>
  (files.read(join(path, 'cgroup.subtree_control')) ?? '').trim().split(' ')

/** Each by itself: those that are there are given, whatever becomes of the others. */
function giveControllers(files: ControlFiles, path: string): void {
  // The kernel would give those of threads, and then let no process into the groups below.
  if (!isRoot(files, path) && processesIn(files, path).length > 0) return
  const present = (files.read(join(path, 'cgroup.controllers')) ?? '').trim().split(' ')
  const given = givenBy(files, path)
  for (const name of ['memory', 'pids', 'cpu']) {
    if (!present.includes(name) || given.includes(name)) continue
    try {
      files.write(join(path, 'cgroup.subtree_control'), `+${name}`)
    } catch (error) {
      // A group that is somebody else's: the trial tells what there is without it.
      if (!hasCode(error, ...REFUSED)) throw error
    }
  }
}

/** The real root has no type, and may have processes beside its groups. */
const isRoot = (files: ControlFiles, path: string): boolean =>
  files.read(join(path, 'cgroup.type')) === undefined
