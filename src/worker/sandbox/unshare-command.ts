/**
 * The fallback sandbox: util-linux's unshare creates the namespaces, one script mounts the new root, and a second
 * script runs the build.
 */
import { join } from 'node:path'
import { shellQuote } from '../../base/quote.ts'
import { CREDENTIALS_DIRECTORY, type BuildSpec } from '../executor/executor-protocol.ts'
import type { HostLayout, SandboxMount } from './sandbox-layout.ts'
import {
  credentialsScript,
  CREDENTIALS_INITIAL_MODE,
  writeCredentialsCommand,
} from './credentials-script.ts'
import { builderWrapperScript, dropPrivilegesArgs } from './run-script.ts'
import type { SandboxContents, SandboxCommand } from './sandbox-types.ts'

export function unshareCommand(
  program: string,
  layout: HostLayout,
  spec: BuildSpec,
  { places, inherited }: SandboxContents,
): SandboxCommand {
  const asRoot = layout.uid !== process.geteuid?.()
  const inputs = new Set(spec.inputs.map((input) => input.path))
  const mounts = places.filter((place) => place.kind !== 'link')
  // Mount the inputs last, because some are inside /build/work, which must be mounted first.
  const rounds = [
    mounts.filter(({ at }) => !inputs.has(at)),
    mounts.filter(({ at }) => inputs.has(at)),
  ]
  const inner = (path: string): string => join(layout.root, path)
  const credentials = credentialsScript(spec, asRoot ? layout : undefined)
  const script = [
    `fail() { printf 'failed %s\\n' "$*" >&3; exit 125; }`,
    `mount -n -t tmpfs -o nosuid,nodev,mode=0755 mesh ${shellQuote(layout.root)} || fail mount a tmpfs`,
    'umask 022',
    ...rounds.flatMap((round, at) => [
      ...makeDirectories(
        round.map((place) => inner(isFile(place) ? parentOf(place.at) : place.at)),
      ),
      ...round
        .filter(isFile)
        .map((place) => `: > ${shellQuote(inner(place.at))} || fail make ${shellQuote(place.at)}`),
      round.length === 0
        ? ':'
        : `mount -n -a -T ${shellQuote(join(spec.directory, `fstab-${at}`))} || fail mount the ${at === 0 ? 'tools' : 'inputs'}`,
    ]),
    `cd ${shellQuote(layout.root)} && mkdir -p proc dev/shm dev/pts old || fail make /proc`,
    'mount -n -t proc -o nosuid,nodev,noexec proc proc || fail mount /proc',
    'mount -n -t tmpfs -o nosuid,nodev,mode=1777 shm dev/shm || fail mount /dev/shm',
    'mount -n -t devpts -o nosuid,noexec,newinstance,ptmxmode=0666,mode=0620 devpts dev/pts || fail mount /dev/pts',
    ...(credentials === '' ? [] : PLACE_CREDENTIALS),
    ...places
      .filter((place) => place.kind === 'link')
      .map(
        ({ from, at }) =>
          `mkdir -p .${shellQuote(parentOf(at))} && ln -s -- ${shellQuote(from)} .${shellQuote(at)} || fail link ${shellQuote(at)}`,
      ),
    'pivot_root . old && cd / || fail pivot_root',
    'umount -l /old && rmdir /old && mount -n -o remount,bind,ro,nosuid,nodev / || fail detach the old root',
    // `hostname` and `ip` may be missing; the build then sees the host's name, or has no loopback.
    'hostname mesh 2>/dev/null',
    ...(spec.network ? [] : ['ip link set lo up 2>/dev/null']),
    'ulimit -c 0',
    `cd ${shellQuote(spec.cwd)} || fail chdir`,
    dropPrivilegesArgs(layout, spec, asRoot).map(shellQuote).join(' '),
    'exit $?',
  ]
  const namespaces = [
    program,
    '--mount',
    '--pid',
    '--ipc',
    '--uts',
    ...(spec.network ? [] : ['--net']),
    '--fork',
    '--kill-child',
    '--propagation',
    'private',
    '--',
    '/bin/sh',
    join(spec.directory, 'setup.sh'),
  ]
  // Set the parent-death signal after entering the user namespace, which clears it.
  const [command = program, ...args] = [
    ...(asRoot ? [] : [program, '--user', '--map-root-user', '--']),
    'setpriv',
    '--pdeathsig',
    'KILL',
    '--',
    ...namespaces,
  ]
  return {
    command,
    args,
    input: credentials,
    files: [
      { name: 'run.sh', content: builderWrapperScript(spec, inherited), fd: 4 },
      { name: 'setup.sh', content: `${script.join('\n')}\n` },
      ...rounds.map((round, at) => ({
        name: `fstab-${at}`,
        content: round.map((place) => fstabLine(place, inner(place.at), asRoot)).join(''),
      })),
    ],
  }
}

/** Commands that write the credentials into the new root before it is entered. */
const PLACE_CREDENTIALS = [
  `mkdir -p .${CREDENTIALS_DIRECTORY} && mount -n -t tmpfs -o nosuid,nodev,noexec,mode=${CREDENTIALS_INITIAL_MODE} credentials .${CREDENTIALS_DIRECTORY} || fail mount a tmpfs for the credentials`,
  writeCredentialsCommand(`.${CREDENTIALS_DIRECTORY}`),
] as const

const parentOf = (path: string): string => path.slice(0, Math.max(1, path.lastIndexOf('/')))

function* makeDirectories(paths: readonly string[]): Generator<string> {
  const unique = [...new Set(paths)]
  // Batch the paths to stay below the command line limit.
  for (let at = 0; at < unique.length; at += 200)
    yield `mkdir -p -- ${unique
      .slice(at, at + 200)
      .map(shellQuote)
      .join(' ')} || fail make directories`
}

const fstabPath = (path: string): string =>
  path.replaceAll(/[\s\\#]/g, (letter) => `\\${letter.charCodeAt(0).toString(8).padStart(3, '0')}`)

const isFile = ({ kind }: SandboxMount): boolean => kind !== 'dir' && kind !== 'rw'

function fstabLine({ kind, from }: SandboxMount, at: string, asRoot: boolean): string {
  // In a user namespace, the kernel refuses to bind a mount without its submounts.
  const bind = asRoot || kind !== 'dir' ? 'bind' : 'rbind'
  const options = {
    dir: 'ro,nosuid,nodev',
    file: 'ro,nosuid,nodev',
    copy: 'ro,nosuid,nodev',
    default: 'ro,nosuid,nodev',
    rw: 'nosuid,nodev',
    dev: 'nosuid,noexec',
    link: '',
  }[kind]
  return `${fstabPath(from)} ${fstabPath(at)} none ${bind},${options} 0 0\n`
}
