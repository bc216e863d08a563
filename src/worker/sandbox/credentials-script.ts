/**
 * Passes credentials into the bubblewrap and unshare sandboxes. A shell reads a script from descriptor 3 that writes
 * them to a tmpfs, so they never appear on disk or in arguments.
 */
import type { BuildSpec } from '../executor/executor-protocol.ts'
import type { HostLayout } from './sandbox-layout.ts'

/** Mode of the credentials directory until it has been filled. */
export const CREDENTIALS_INITIAL_MODE = '0700'

/** Returns a shell command that writes the credentials to the empty tmpfs `directory`, or exits the sandbox. */
export const writeCredentialsCommand = (directory: string): string =>
  `( cd ${directory} && exec /bin/sh <&3 ) || { echo 'failed write the credentials' >&3; exit 125; }`

/** Returns the script for descriptor 3; empty without credentials. Pass `owner` if the shell runs as root. */
export function credentialsScript(
  { credentials = [] }: BuildSpec,
  owner: Pick<HostLayout, 'uid' | 'gid'> | undefined,
): string {
  if (credentials.length === 0) return ''
  const names = credentials.map(({ name }) => name).join(' ')
  return [
    'set -e',
    // An external printf would expose the secrets in the process list.
    'if [ "$(command -v printf)" != printf ]; then echo "this shell has no printf of its own" >&2; exit 1; fi',
    'umask 0377',
    ...credentials.map(({ name, value }) => `printf '${octal(value)}' > ${name}`),
    'chmod 0500 .',
    ...(owner === undefined ? [] : [`chown ${owner.uid}:${owner.gid} ${names} .`]),
    '',
  ].join('\n')
}

/** Converts base64 to octal escapes for printf(1). */
const octal = (base64: string): string =>
  [...Buffer.from(base64, 'base64')]
    .map((byte) => `\\${byte.toString(8).padStart(3, '0')}`)
    .join('')
