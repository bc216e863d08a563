/**
 * Probes which cgroup limits can be set, by creating a cgroup and writing each limit. v1 has one hierarchy per
 * controller and v2 one for all; a machine may have both.
 * The result is only for display.
 */
import { mkdir, rmdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { hasCode, messageOf } from '../../base/errors.ts'
import type { FeatureProbeResult } from './machine-property.ts'
import { findHierarchies, type Hierarchy } from '../../io/fs/cgroup-hierarchies.ts'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'

export const CONTROLLERS = ['cpu', 'memory', 'pids', 'freezer'] as const
type Controller = (typeof CONTROLLERS)[number]

export interface CgroupProbeResult {
  readonly version: 'v1' | 'v2' | 'both' | 'none'
  readonly controllers: Readonly<Record<Controller, FeatureProbeResult>>
}

/** For each cgroup version and controller, a limit file and its value for "unlimited". */
const FREE: Readonly<Record<1 | 2, Readonly<Record<Controller, readonly [string, string]>>>> = {
  1: {
    cpu: ['cpu.cfs_quota_us', '-1'],
    memory: ['memory.limit_in_bytes', '-1'],
    pids: ['pids.max', 'max'],
    freezer: ['freezer.state', 'THAWED'],
  },
  2: {
    cpu: ['cpu.max', 'max'],
    memory: ['memory.max', 'max'],
    pids: ['pids.max', 'max'],
    freezer: ['cgroup.freeze', '0'],
  },
}

/** Probes each controller. Tests override `root`. */
export async function probeCgroups(root = '/'): Promise<CgroupProbeResult> {
  const all = findHierarchies((path) => readOrEmptySync(root, path))
  const has = (version: 1 | 2): boolean => all.some((each) => each.version === version)
  const of = (controller: Controller): Promise<FeatureProbeResult> =>
    tryController(controller, all, root)
  return {
    version: has(1) ? (has(2) ? 'both' : 'v1') : has(2) ? 'v2' : 'none',
    controllers: {
      cpu: await of('cpu'),
      memory: await of('memory'),
      pids: await of('pids'),
      freezer: await of('freezer'),
    },
  }
}

async function tryController(
  controller: Controller,
  all: readonly Hierarchy[],
  root: string,
): Promise<FeatureProbeResult> {
  const reasons: string[] = []
  for (const { version, controllers, own, top } of all) {
    if (version === 1 && !controllers.includes(controller)) continue
    const path = join(root, own)
    const [file, value] = FREE[version][controller]
    // In v2, a cgroup with processes cannot have children with controllers, so also try a sibling.
    for (const parent of version === 1 || own === top ? [path] : [path, join(path, '..')]) {
      const tried = await tryLimit(join(parent, `mesh-probe-${process.pid}`), file, value)
      if (tried === '') return { ok: true, why: `${file} in ${parent}` }
      reasons.push(`v${version}: ${tried}`)
    }
  }
  const [first = 'no hierarchy of it is mounted'] = reasons
  return { ok: false, why: first }
}

/** Sets a limit in a temporary cgroup. Returns the error, or an empty string on success. */
async function tryLimit(group: string, file: string, value: string): Promise<string> {
  try {
    await mkdir(group)
  } catch (error) {
    return messageOf(error)
  }
  try {
    // `r+` and not `w`, so that a missing file is not created.
    await writeFile(join(group, file), value, { flag: 'r+' })
    return ''
  } catch (error) {
    return hasCode(error, 'ENOENT') ? `cgroups here have no ${file}` : messageOf(error)
  } finally {
    await rmdir(group)
  }
}
