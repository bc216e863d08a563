/** Where the client keeps local caches. */
import { userInfo } from 'node:os'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import type { Context } from './context.ts'

/** Returns the directory in the environment variable, else `mesh/NAME` in the user's cache. Throws MESH0002. */
export function cacheDirectoryOf(
  env: Context['env'],
  { variable, name }: { readonly variable: string; readonly name: string },
): string {
  const { [variable]: given = '' } = env
  if (given.startsWith('/')) return given
  if (given !== '')
    throw new MeshError('MESH0002', `${variable}=${given}: expected an absolute path`)
  return userCacheDirectory(env, name)
}

/** Returns `mesh/NAME` in the user's cache. */
export function userCacheDirectory(env: Context['env'], name: string): string {
  const { XDG_CACHE_HOME = '', HOME = '' } = env
  if (XDG_CACHE_HOME.startsWith('/')) return join(XDG_CACHE_HOME, 'mesh', name)
  return join(HOME.startsWith('/') ? HOME : homeOfUser(), '.cache/mesh', name)
}

function homeOfUser(): string {
  try {
    return userInfo().homedir
  } catch {
    // A user of a container may have no entry in /etc/passwd. Such a user has no cache.
    return '/nonexistent'
  }
}
