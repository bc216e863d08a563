/** Fixed search paths for programs of the host, so that the daemon's own PATH never affects builds. */
import { existsSync } from 'node:fs'
import { findOnPath } from './find-program.ts'
import { BUILD_PATH } from '../../wire/jobs/action.ts'

/** NixOS and Guix System have their programs here, and in /bin and /usr/bin nothing but `sh` and `env`. */
const PROFILES = ['/run/current-system/sw', '/run/current-system/profile'] as const

/** Search path for programs that the node itself runs. */
export const SEARCH_PATH = [
  '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin',
  ...PROFILES.flatMap((profile) => [`${profile}/sbin`, `${profile}/bin`]),
].join(':')

/** Returns the system profile directory on NixOS or Guix System; undefined elsewhere. */
export const findNixSystemProfile = (): string | undefined =>
  PROFILES.find((profile) => existsSync(`${profile}/bin/sh`))

/** Returns the host directories that back a build's default PATH. */
export function hostPathForBuilds(): string {
  const profile = findNixSystemProfile()
  return profile === undefined ? BUILD_PATH : `${profile}/bin`
}

/** The first executable file of that name, or undefined. */
export const findTool = (name: string, searchPath = SEARCH_PATH): string | undefined =>
  findOnPath(name, searchPath)
