/** Generates the systemd unit that starts a node at boot: a system unit for root, otherwise a user unit. */
import { dirname } from 'node:path'
import { EXIT } from '../../../base/errors.ts'
import { systemdWord, type UnitWord } from './unit-words.ts'
import { SOCKET_FILE } from '../../../wire/machines/node-file.ts'
import { unitPathOf } from '../../../io/process/unit-path.ts'

export interface ServiceUnit {
  readonly text: string
  readonly path: string
  /** Shell commands that enable and start the unit. */
  readonly commands: readonly string[]
}

export interface ServiceOptions {
  readonly program: string
  /** Path of the configuration file; undefined if it is the default. */
  readonly config: string | undefined
  readonly flags?: readonly string[]
  /** The arguments and the lines with variables that are taken over from the installed unit. */
  readonly kept?: { readonly words: readonly UnitWord[]; readonly lines: readonly string[] }
  /** The data directory, if it is known. */
  readonly data?: string | undefined
  /** Where symbolic links lead from `data`; systemd does not follow them. */
  readonly realData?: string | undefined
  readonly isJoined?: boolean
  readonly hasTokenFile?: boolean
  /** Whether the operator has set `node.socket-group`. */
  readonly hasSocketGroup?: boolean
  readonly isRoot: boolean
  readonly home: string
}

const UNIT_NAME_CHARS_MAX = 255
const GROUP = 'mesh'
/** These are variables, because a release that lacks the setting would refuse a flag. */
export const JOINED_LINE = 'Environment=MESH_JOINED=true'
export const GROUP_LINE = `Environment=MESH_SERVICE_GROUP=${GROUP}`

export function serviceUnit({
  program,
  config,
  flags = [],
  kept,
  data,
  realData = data,
  isJoined = false,
  hasTokenFile = false,
  hasSocketGroup = false,
  isRoot,
  home,
}: ServiceOptions): ServiceUnit {
  const named = [...(config === undefined ? [] : ['--config', config]), ...flags]
  const words = [
    systemdWord(program),
    'run',
    ...(kept?.words ?? []).map(({ raw }) => raw),
    ...named.map(systemdWord),
  ]
  const disks = [...new Set([data, realData])].filter((path) => path !== undefined)
  const text = [
    '[Unit]',
    'Description=Build mesh node',
    ...(isRoot ? ['After=network-online.target', 'Wants=network-online.target'] : []),
    // With a token file, the node would join anew in an empty directory.
    ...diskLines(disks, { refusesEmpty: isJoined && !hasTokenFile }),
    // A disk or an address may come at any later time.
    'StartLimitIntervalSec=0',
    '',
    '[Service]',
    'Type=notify',
    'NotifyAccess=all',
    ...(kept?.lines ?? []),
    ...(isJoined ? [JOINED_LINE] : []),
    `ExecStart=${words.join(' ')}`,
    'ExecReload=/bin/kill -HUP $MAINPID',
    'WatchdogSec=60',
    'Restart=on-failure',
    'RestartSec=2',
    // Do not restart after errors that would only recur.
    `RestartPreventExitStatus=${EXIT.usage} ${EXIT.denied} ${EXIT.configuration}`,
    'TimeoutStopSec=5min',
    'KillMode=mixed',
    ...(isRoot ? ['StateDirectory=mesh', 'StateDirectoryMode=0700'] : []),
    // The socket gets the group, since systemd resets that of the runtime directory before each command of the unit.
    // The chgrp is for a node that a drop-in runs as another user.
    ...(isRoot ? ['RuntimeDirectory=mesh', GROUP_LINE] : []),
    ...(isRoot && !hasSocketGroup
      ? [`ExecStartPost=-+/bin/chgrp ${GROUP} %t/mesh/${SOCKET_FILE}`]
      : []),
    'Delegate=yes',
    // Each build has its own limit of processes; systemd's default limit counts those of all builds together with the
    // daemon.
    'TasksMax=infinity',
    'OOMPolicy=continue',
    '',
    '[Install]',
    `WantedBy=${isRoot ? 'multi-user.target' : 'default.target'}`,
  ]
  const control = isRoot ? 'systemctl' : 'systemctl --user'
  return {
    text: `${text.join('\n')}\n`,
    path: unitPathOf({ isRoot, home }),
    commands: [
      `${control} daemon-reload`,
      `${control} enable --now mesh-node`,
      ...(isRoot ? [] : ['loginctl enable-linger # also while you are not logged in']),
    ],
  }
}

/**
 * systemd gives up for good on a unit whose required mount has timed out. A member refuses an empty directory by itself,
 * and is started again, so its unit is only ordered after the mounts that it may be on.
 */
function diskLines(
  paths: readonly string[],
  { refusesEmpty }: { readonly refusesEmpty: boolean },
): string[] {
  if (paths.length === 0) return []
  if (!refusesEmpty)
    return [`RequiresMountsFor=${paths.map(systemdWord).join(' ').replaceAll('$$', '$')}`]
  const mounts = paths.flatMap(mountUnitsOf)
  const named = [...new Set(mounts)].filter((name) => name.length <= UNIT_NAME_CHARS_MAX)
  return named.length === 0 ? [] : [`After=${named.join(' ')}`]
}

const mountUnitsOf = (path: string): string[] =>
  path === '/' ? [] : [...mountUnitsOf(dirname(path)), mountUnitOf(path)]

/** See "STRING ESCAPING FOR INCLUSION IN UNIT NAMES" in systemd.unit(5). */
function mountUnitOf(path: string): string {
  const name = Buffer.from(path.slice(1))
    .toString('latin1')
    .replaceAll(/^\.|[^\w:./]/g, (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, '0')}`)
  return `${name.replaceAll('/', '-')}.mount`
}
