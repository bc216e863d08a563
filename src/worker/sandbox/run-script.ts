/**
 * The last steps inside the bubblewrap and unshare sandboxes: privileges are dropped, and a shell script on descriptor
 * 4 runs the build and reports in the helper's format.
 */
import { setprivGroupsOption } from '../host/device-group.ts'
import { shellQuote } from '../../base/quote.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { SCRIPT_JOBSERVER_FDS } from '../jobserver/build-jobs.ts'
import { SANDBOX_UID, type HostLayout } from './sandbox-layout.ts'
import { BUILD_PATH } from '../../wire/jobs/action.ts'

/** Returns the command that drops all privileges and runs the script on descriptor 4. */
export function dropPrivilegesArgs(
  layout: HostLayout,
  { devices }: BuildSpec,
  asRoot: boolean,
): string[] {
  const identity = [
    'setpriv',
    '--reuid',
    `${layout.uid}`,
    '--regid',
    `${layout.gid}`,
    setprivGroupsOption(devices),
    '--',
  ]
  const enter = [
    'unshare',
    '--user',
    `--map-user=${SANDBOX_UID}`,
    `--map-group=${SANDBOX_UID}`,
    '--keep-caps',
    '--',
  ]
  const noNamespaces = [
    '/bin/sh',
    '-c',
    'echo 0 > /proc/sys/user/max_user_namespaces && exec "$@"',
    'sh',
  ]
  const drop = [
    'setpriv',
    '--no-new-privs',
    '--inh-caps=-all',
    '--ambient-caps=-all',
    '--bounding-set=-all',
    '--',
  ]
  return [
    ...(asRoot ? identity : []),
    ...enter,
    ...noNamespaces,
    ...drop,
    '/bin/sh',
    '/proc/self/fd/4',
  ]
}

/** Returns a script that finds the builder, runs it with exactly the spec's environment, and reports its exit. */
export function builderWrapperScript(spec: BuildSpec, inherited: string | undefined): string {
  const [builder = '', ...args] = spec.argv
  const path = spec.env['PATH'] ?? BUILD_PATH
  const candidates = builder.includes('/')
    ? [builder]
    : path.split(':').map((directory) => `${directory === '' ? '.' : directory}/${builder}`)
  const env = Object.entries(spec.env).map(([name, value]) => shellQuote(`${name}=${value}`))
  const opened =
    inherited === undefined
      ? ''
      : SCRIPT_JOBSERVER_FDS.map((fd) => ` ${fd}<>${shellQuote(inherited)}`).join('')
  return [
    'ulimit -Sn 1024 2>/dev/null',
    'found=',
    `for path in ${candidates.map(shellQuote).join(' ')}; do if [ -f "$path" ] && [ -x "$path" ]; then found=$path; break; fi; done`,
    `if [ -z "$found" ]; then printf 'builder %s: not found or not executable\\n' ${shellQuote(builder.replaceAll(/[\n\r]/g, '?'))} >&3; exit 127; fi`,
    'echo begun >&3',
    `/usr/bin/env -i -- ${env.join(' ')} "$found" ${args.map(shellQuote).join(' ')} 3>&- 4>&- 5>&-${opened}`,
    '{ echo "exited $?"; times; } >&3',
    '',
  ].join('\n')
}
