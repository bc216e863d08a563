/** Finds the file that a command would execute, before it is started. */
import { accessSync, closeSync, constants, existsSync, openSync, readSync, statSync } from 'node:fs'
import { join, resolve } from 'node:path'

/** How many bytes of a script the kernel reads to find its interpreter. */
const HEAD_BYTES = 256

/**
 * The path of a program as execvp(3) finds it. Throws ENOENT or EACCES with the reason, also if the interpreter of a
 * script is the problem.
 */
export function findProgram(
  name: string,
  { path, cwd }: { readonly path: string; readonly cwd: string },
): string {
  const candidates = name.includes('/')
    ? [resolve(cwd, name)]
    : path.split(':').map((directory) => resolve(cwd, directory, name))
  const found = candidates.find(isProgram)
  if (found === undefined) {
    const isThere = candidates.some((candidate) => existsSync(candidate))
    throw Object.assign(new Error(isThere ? 'it is not executable' : 'there is no such program'), {
      code: isThere ? 'EACCES' : 'ENOENT',
    })
  }
  const interpreter = interpreterOf(found)
  if (interpreter !== undefined && !existsSync(resolve(cwd, interpreter)))
    throw Object.assign(
      new Error(
        interpreter.endsWith('\r')
          ? 'it has Windows line ends: save it with those of Unix (LF)'
          : `its interpreter ${interpreter} is not there`,
      ),
      { code: 'ENOENT' },
    )
  return found
}

/** The first executable file of that name in the directories of `path`. */
export const findOnPath = (name: string, path: string): string | undefined =>
  path
    .split(':')
    .map((directory) => join(directory, name))
    .find(isProgram)

function isProgram(path: string): boolean {
  try {
    if (statSync(path, { throwIfNoEntry: false })?.isFile() !== true) return false
    accessSync(path, constants.X_OK)
    return true
  } catch {
    return false
  }
}

/** The interpreter of a script; undefined for other programs, and for programs that may be executed but not read. */
export function interpreterOf(path: string): string | undefined {
  let fd: number
  try {
    fd = openSync(path, 'r')
  } catch {
    return undefined
  }
  try {
    const head = Buffer.alloc(HEAD_BYTES)
    const length = readSync(fd, head, 0, HEAD_BYTES, 0)
    return /^#![ \t]*([^ \t\n\0]+)/.exec(head.toString('latin1', 0, length))?.[1]
  } finally {
    closeSync(fd)
  }
}
