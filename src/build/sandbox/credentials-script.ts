/**
 * How the credentials of a build get behind the walls of bubblewrap and unshare: a shell whose working directory
 * is in memory reads from descriptor 3 what it is to write there. Nothing of it is in a file or an argument.
 */
import type { BuildSpec } from '../executor/executor-protocol.ts'
import type { HostLayout } from './sandbox-layout.ts'

/** The mode that their directory has until they are in it. */
export const EMPTY_MODE = '0700'

/** The shell command that lets them in; what fails ends the sandbox. `directory` is empty and in memory. */
export const takeCredentials = (directory: string): string =>
  `( cd ${directory} && exec /bin/sh <&3 ) || { echo 'failed write the credentials' >&3; exit 125; }`

/** What is read there; empty for a build without any. With `owner` the shell is root, and they are for somebody else. */
export function credentialsInput(
  { credentials = [] }: BuildSpec,
  owner: Pick<HostLayout, 'uid' | 'gid'> | undefined,
): string {
  if (credentials.length === 0) return ''
  const names = credentials.map(({ name }) => name).join(' ')
  return [
    'set -e',
    // Else its arguments would be there for all to see.
    'if [ "$(command -v printf)" != printf ]; then echo "this shell has no printf of its own" >&2; exit 1; fi',
    'umask 0377',
    ...credentials.map(({ name, value }) => `printf '${octal(value)}' > ${name}`),
    'chmod 0500 .',
    ...(owner === undefined ? [] : [`chown ${owner.uid}:${owner.gid} ${names} .`]),
    '',
  ].join('\n')
}

/** As printf(1) takes any byte. */
const octal = (base64: string): string =>
  [...Buffer.from(base64, 'base64')]
    .map((byte) => `\\${byte.toString(8).padStart(3, '0')}`)
    .join('')
