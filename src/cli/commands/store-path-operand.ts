/** Reads a store path of Nix or Guix from the command line. */
import { readlinkSync, realpathSync } from 'node:fs'
import { resolve } from 'node:path'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { parseNixPath } from '../../nix/encoding/store-path.ts'

/** The text may be a job's name, which can be longer than that of a file. */
const TOO_LONG = 'ENAMETOOLONG'

function objectOf(file: string): string | undefined {
  const [path = ''] = /\/(?:nix|gnu)\/store\/[^/]+/.exec(file) ?? []
  return parseNixPath(path) && path
}

/** Accepts a store path, also in a store below another directory, a file below one, or a link to one such as Nix's `result`. */
export const findStorePath = (cwd: string, text: string): string | undefined =>
  objectOf(text) ??
  objectOf(ifAccessible(() => realpathSync(resolve(cwd, text)), TOO_LONG) ?? '') ??
  // A link into a store below another directory leads nowhere. EINVAL means that the file is no link.
  objectOf(ifAccessible(() => readlinkSync(resolve(cwd, text)), 'EINVAL', TOO_LONG) ?? '')
