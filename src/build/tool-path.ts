/** Where programs of the host are looked up: fixed places, so that no daemon's PATH decides about builds. */
import { accessSync, constants, existsSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { ifThere } from '../files/if-there.ts'

/** NixOS and Guix System have their programs here, and in /bin and /usr/bin nothing but `sh` and `env`. */
const PROFILES = ['/run/current-system/sw', '/run/current-system/profile'] as const

/** For programs that the node itself uses. */
export const SEARCH_PATH = [
  '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin',
  ...PROFILES.flatMap((profile) => [`${profile}/sbin`, `${profile}/bin`]),
].join(':')

/** The directory that has `bin`, `lib` and `share` of such a machine; undefined on others. */
export const systemProfile = (): string | undefined =>
  PROFILES.find((profile) => existsSync(`${profile}/bin/sh`))

/** Where a build looks its programs up (PATH of wire/action.ts). */
export const BUILD_PATH = '/usr/bin:/bin'

/** Where this machine has those programs. */
export function buildPath(): string {
  const profile = systemProfile()
  return profile === undefined ? BUILD_PATH : `${profile}/bin`
}

/** The first executable file of that name, or undefined. */
export function findTool(name: string, searchPath = SEARCH_PATH): string | undefined {
  return searchPath
    .split(':')
    .map((directory) => join(directory, name))
    .find((path) => ifThere(() => isProgram(path)))
}

function isProgram(path: string): boolean {
  if (statSync(path, { throwIfNoEntry: false })?.isFile() !== true) return false
  accessSync(path, constants.X_OK)
  return true
}
