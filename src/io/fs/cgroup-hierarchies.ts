/** Finds the mounted cgroup hierarchies (v1 and v2) and the cgroup of this process in each. */
import { join } from 'node:path'
import { readOrEmptySync } from './read-or-empty.ts'

export interface Hierarchy {
  readonly version: 1 | 2
  /** The controllers of a v1 hierarchy. Empty for v2, where each cgroup lists its own. */
  readonly controllers: readonly string[]
  /** Path of this process's cgroup. */
  readonly own: string
  /** Path of the topmost visible cgroup, which may be `own`. */
  readonly top: string
}

/** Returns the mounted hierarchies in which this process's cgroup is visible. Tests override `read`. */
export function findHierarchies(
  read: (path: string) => string | undefined = readOrEmptySync,
): Hierarchy[] {
  const lines = (path: string): string[] => read(path)?.match(/.+/g) ?? []
  const found: Hierarchy[] = []
  const groups = lines('/proc/self/cgroup').map((line) => {
    const [id = '', controllers = '', ...path] = line.split(':')
    return { id, controllers: controllers.split(','), path: path.join(':') }
  })
  for (const line of lines('/proc/self/mountinfo')) {
    if (!line.includes(' - cgroup')) continue
    const [before = '', after = ''] = line.split(' - ')
    const [, , , root = '', at = ''] = before.split(' ')
    const [type = '', , options = ''] = after.split(' ')
    const version = type === 'cgroup2' ? 2 : 1
    const words = options.split(',')
    const group = groups.find(({ id, controllers }) =>
      version === 2 ? id === '0' : id !== '0' && controllers.every((name) => words.includes(name)),
    )
    const below = group && pathBelow(unescaped(root), group.path)
    // The limits of a subtree without this process's cgroup do not apply to it.
    if (group === undefined || below === undefined) continue
    const top = unescaped(at)
    const controllers = version === 2 ? [] : group.controllers
    found.push({ version, controllers, own: join(top, below), top })
  }
  return found
}

/** A cgroup outside of the process's cgroup namespace has `..` in its path, so the paths must not be normalized. */
function pathBelow(root: string, path: string): string | undefined {
  const prefix = root === '/' ? root : `${root}/`
  const below = path.slice(prefix.length)
  return `${path}/`.startsWith(prefix) && !below.split('/').includes('..') ? below : undefined
}

const unescaped = (path: string): string =>
  path.replaceAll(/\\(\d{3})/g, (_, octal: string) => String.fromCharCode(parseInt(octal, 8)))
