/**
 * A job's user owns all of its files. These checks ask this machine's kernel whether the user may do here what a test
 * has done there, and whether mesh would leave the files with the owners and attributes that the test would.
 */
import { execFileSync } from 'node:child_process'
import { accessSync, constants, lstatSync } from 'node:fs'
import { dirname } from 'node:path'
import { hasCode } from '../../base/errors.ts'
import { because, type UncachedReason } from '../local/local-reason.ts'
import { findItem, statusOf, type View } from './inputs/layer.ts'
import { findOtherMount, librariesBelowNoexec } from './mounts.ts'
import type { Observation } from './observation.ts'

const { R_OK, W_OK, X_OK, S_IWUSR } = constants
const [SET_USER_ID, SET_GROUP_ID] = [0o4000, 0o2000]

/** Returns why the result does not hold for this user. `observer` is the path of mesh-test. */
export function findPermissionFault(
  view: View,
  observation: Observation,
  observer: string,
): UncachedReason | undefined {
  const changed = [...observation.written.union(observation.outputs)]
  const parents = [...new Set(changed.map((path) => dirname(path)))].filter(
    (path) => statusOf(path)?.isDirectory() === true,
  )
  const denied =
    findDeniedUse(view, observation) ?? parents.find((path) => !isPermitted(path, W_OK | X_OK))
  if (denied !== undefined) return because('lacksPermission', denied)
  const mount = findOtherMount(observation)
  if (mount !== undefined) return because('crossesMounts', mount)
  const libraries = librariesBelowNoexec(view, observation)
  const unusual =
    changed.find((path) => !isUsual(path)) ??
    parents.find((path) => (statusOf(path)?.mode ?? 0) & SET_GROUP_ID) ??
    findWithAttributes([...changed, ...parents, ...observation.plain, ...libraries], observer)
  return unusual === undefined ? undefined : because('unusualAttributes', unusual)
}

function isPermitted(path: string, mode: number): boolean {
  try {
    accessSync(path, mode)
    return true
  } catch {
    return false
  }
}

function findDeniedUse(view: View, observation: Observation): string | undefined {
  const { found, missed, listed, readable, writable } = observation
  const isDenied = (path: string): boolean => {
    const entry = findItem(view, path)?.entry
    if (entry === undefined || entry.kind === 'link') return false
    const mode =
      entry.kind === 'file'
        ? R_OK | (entry.executable ? X_OK : 0)
        : X_OK | (listed.has(path) || readable.has(path) ? R_OK : 0)
    return !isPermitted(path, mode)
  }
  return (
    found.values().find(isDenied) ??
    writable.values().find((path) => findItem(view, path) && !isPermitted(path, W_OK)) ??
    missed.values().find(isOutOfReach)
  )
}

/** The test was told that the path does not exist, and would get another error here. */
function isOutOfReach(path: string): boolean {
  try {
    lstatSync(path, { throwIfNoEntry: false })
    return false
  } catch (error) {
    return hasCode(error, 'EACCES')
  }
}

/** Whether the entry is absent, or is as one that this user creates. */
function isUsual(path: string): boolean {
  const status = statusOf(path)
  if (status === undefined) return true
  const { uid, gid, mode } = status
  if (uid !== process.geteuid?.() || gid !== process.getegid?.()) return false
  if (mode & (SET_USER_ID | SET_GROUP_ID)) return false
  // The file may be immutable, or a read-only mount.
  return status.isSymbolicLink() || !(mode & S_IWUSR) || isPermitted(path, W_OK)
}

function findWithAttributes(paths: readonly string[], observer: string): string | undefined {
  if (paths.length === 0) return undefined
  const found = execFileSync(observer, ['unusual'], { input: paths.join('\n'), encoding: 'utf8' })
  return found.split('\n')[0] || undefined
}
