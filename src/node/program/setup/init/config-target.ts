/** Chooses the configuration file's path and writes it atomically, never overwriting a file by accident. */
import { constants } from 'node:fs'
import { access, link, open, rename, rm, stat, type FileHandle } from 'node:fs/promises'
import { basename, dirname, join, resolve } from 'node:path'
import { hasCode, isDiskFull, MeshError, messageOf } from '../../../../base/errors.ts'
import { expandHome } from '../../../../base/home-path.ts'
import { makeDirectories } from '../../../../io/fs/make-directories.ts'
import type { CommandLine } from '../../../config/command-line.ts'
import type { ConfigIo, Env } from '../../../config/config-io.ts'
import { hasUrlCredentials } from '../../../config/url-credentials.ts'
import { configFilePaths } from '../../../config/read-config-file.ts'
import { nearestDirectory } from '../measure/inspect-machine.ts'

export interface ConfigTarget {
  readonly path: string
  /** Whether the daemon reads this path by default. */
  readonly isUsual: boolean
  readonly isTaken: boolean
}

/**
 * Returns the path to write: the one specified, or else the system default for root and the user's default otherwise.
 * Throws MESH0104 if it is not writable, and MESH0604 if the daemon would read another file instead.
 */
export async function findConfigTarget(
  { flags }: CommandLine,
  env: Env,
  io: ConfigIo,
): Promise<ConfigTarget> {
  const { named, ofUser, ofMachine } = configFilePaths(flags, env, io)
  const usual = io.isRoot ? ofMachine : ofUser
  const path = named === undefined ? usual : resolve(io.cwd, expandHome(named, io.home))
  if (named === undefined && path !== ofUser && isThere(ofUser, io))
    throw new MeshError('MESH0604', `a daemon of this user reads ${ofUser} and not ${path}`, {
      hints: [`write that one: --config ${ofUser}`, 'or remove it first'],
    })
  await checkWritable(path)
  return { path, isUsual: path === usual || path === ofUser, isTaken: isThere(path, io) }
}

function isThere(path: string, io: ConfigIo): boolean {
  try {
    return io.readFile(path) !== undefined
  } catch {
    return true // The path is a directory or an unreadable file.
  }
}

async function checkWritable(path: string): Promise<void> {
  const directory = await nearestDirectory(dirname(path))
  try {
    await access(directory, constants.W_OK | constants.X_OK)
  } catch (error) {
    throw unwritable(path, error)
  }
}

/** Writes the file, privately if it contains a password. Throws MESH0604 if it exists and `isReplacing` is false. */
export async function writeConfig(
  path: string,
  text: string,
  { isReplacing }: { readonly isReplacing: boolean },
): Promise<void> {
  const directory = dirname(path)
  const temporary = join(directory, `.${basename(path)}-${process.pid}`)
  try {
    await makeDirectories(directory, 0o755)
    // Remove any temporary file left by a killed process.
    await rm(temporary, { force: true })
    const isSecret = hasUrlCredentials(text)
    const file = await open(temporary, 'wx', isSecret ? 0o600 : 0o644)
    try {
      if (isSecret && isReplacing) await keepReaders(file, path)
      await file.writeFile(text)
      await file.sync()
    } finally {
      await file.close()
    }
    if (isReplacing) await rename(temporary, path)
    else await link(temporary, path).catch(refuseTaken(path))
  } catch (error) {
    if (error instanceof MeshError || isDiskFull(error)) throw error
    throw unwritable(path, error)
  } finally {
    await rm(temporary, { force: true }).catch(() => undefined) // Do not mask the original error.
  }
}

/**
 * Copies the replaced file's owner and group, and group read access unless the file was world-readable, so that a
 * service user can still read the configuration.
 */
async function keepReaders(file: FileHandle, replaced: string): Promise<void> {
  const before = await stat(replaced).catch(() => undefined)
  if (before === undefined) return
  try {
    await file.chown(before.uid, before.gid)
  } catch (error) {
    if (hasCode(error, 'EPERM', 'EINVAL')) return // Only root may chown; the file stays private to its writer.
    throw error
  }
  const { S_IRGRP, S_IROTH } = constants
  if ((before.mode & (S_IRGRP | S_IROTH)) === S_IRGRP) await file.chmod(0o640)
}

const refuseTaken = (path: string) => (error: unknown) => {
  throw hasCode(error, 'EEXIST') ? configExistsError(path) : error
}

const unwritable = (path: string, cause: unknown): MeshError =>
  new MeshError('MESH0104', `nothing can be written there: ${messageOf(cause)}`, {
    where: path,
    hints: ['another place: --config FILE'],
    cause,
  })

export const configExistsError = (path: string): MeshError =>
  new MeshError('MESH0604', 'a configuration already exists', {
    where: path,
    hints: ['replace it: --force', 'write another one: --config FILE'],
  })
