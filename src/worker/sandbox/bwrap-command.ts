/** Builds the bubblewrap command. It reads its arguments from descriptor 5, and then runs the build's script. */
import { CREDENTIALS_DIRECTORY, type BuildSpec } from '../executor/executor-protocol.ts'
import { SANDBOX_UID, type HostLayout, type SandboxMount } from './sandbox-layout.ts'
import {
  credentialsScript,
  CREDENTIALS_INITIAL_MODE,
  writeCredentialsCommand,
} from './credentials-script.ts'
import { builderWrapperScript, dropPrivilegesArgs } from './run-script.ts'
import type { SandboxContents, SandboxCommand } from './sandbox-types.ts'

export function bwrapCommand(
  program: string,
  layout: HostLayout,
  spec: BuildSpec,
  { places, inherited }: SandboxContents,
): SandboxCommand {
  const asRoot = layout.uid !== process.geteuid?.()
  const credentials = credentialsScript(spec, asRoot ? layout : undefined)
  const args = [
    '--die-with-parent',
    '--new-session',
    '--unshare-pid',
    '--unshare-ipc',
    '--unshare-uts',
    '--hostname',
    'mesh',
  ]
  if (!spec.network) args.push('--unshare-net')
  // As root, the namespaces belong to root, and `dropPrivilegesArgs` switches to an unprivileged user inside them.
  if (asRoot)
    for (const name of ['SETUID', 'SETGID', 'SETPCAP', ...(credentials === '' ? [] : ['CHOWN'])])
      args.push('--cap-add', `CAP_${name}`)
  else
    args.push(
      '--unshare-user',
      '--disable-userns',
      '--uid',
      `${SANDBOX_UID}`,
      '--gid',
      `${SANDBOX_UID}`,
      '--cap-drop',
      'ALL',
    )
  // Parent directories that bwrap creates implicitly are accessible only to root.
  for (const path of ancestorsOf(places)) args.push('--perms', '0755', '--dir', path)
  // bwrap's /dev has the usual devices and links, and pseudo-terminals that only this sandbox can access.
  args.push('--proc', '/proc', '--dev', '/dev', '--perms', '1777', '--tmpfs', '/dev/shm')
  const verbs = {
    dir: '--ro-bind',
    file: '--ro-bind',
    copy: '--ro-bind',
    default: '--ro-bind',
    rw: '--bind',
    dev: '--dev-bind',
    link: '--symlink',
  } as const
  for (const { kind, from, at } of places)
    if (kind !== 'link' || !at.startsWith('/dev/')) args.push(verbs[kind], from, at)
  if (credentials !== '')
    args.push('--perms', CREDENTIALS_INITIAL_MODE, '--tmpfs', CREDENTIALS_DIRECTORY)
  args.push('--remount-ro', '/dev', '--remount-ro', '/', '--chdir', spec.cwd)
  return {
    command: program,
    args: [
      '--args',
      '5',
      '--',
      ...(credentials === '' ? [] : TAKE_CREDENTIALS),
      ...(asRoot ? dropPrivilegesArgs(layout, spec, true) : ['/bin/sh', '/proc/self/fd/4']),
    ],
    input: credentials,
    files: [
      { name: 'run.sh', content: builderWrapperScript(spec, inherited), fd: 4 },
      { name: 'bwrap.args', content: args.map((arg) => `${arg}\0`).join(''), fd: 5 },
    ],
  }
}

/** Command prefix that writes the credentials and then executes the remaining arguments. */
const TAKE_CREDENTIALS = [
  '/bin/sh',
  '-c',
  `${writeCredentialsCommand(CREDENTIALS_DIRECTORY)}; exec "$@"`,
  'sh',
] as const

/** Returns the ancestor directories of the mount points, outermost first. */
function ancestorsOf(places: readonly SandboxMount[]): string[] {
  const paths = new Set<string>()
  for (const { at } of places)
    for (let end = at.indexOf('/', 1); end !== -1; end = at.indexOf('/', end + 1))
      paths.add(at.slice(0, end))
  return [...paths]
}
