/** Generates the systemd unit that starts a node at boot: a system unit for root, otherwise a user unit. */
import { join } from 'node:path'
import { EXIT } from '../../../base/errors.ts'
import { SOCKET_FILE } from '../../../wire/machines/node-file.ts'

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
  readonly isRoot: boolean
  readonly home: string
}

const NAME = 'mesh-node.service'
const GROUP = 'mesh'

export function serviceUnit({
  program,
  config,
  flags = [],
  isRoot,
  home,
}: ServiceOptions): ServiceUnit {
  const words = [program, 'run', ...(config === undefined ? [] : ['--config', config]), ...flags]
  const text = [
    '[Unit]',
    'Description=Build mesh node',
    ...(isRoot ? ['After=network-online.target', 'Wants=network-online.target'] : []),
    '',
    '[Service]',
    'Type=notify',
    'NotifyAccess=all',
    `ExecStart=${words.map(systemdWord).join(' ')}`,
    'ExecReload=/bin/kill -HUP $MAINPID',
    'WatchdogSec=60',
    'Restart=on-failure',
    'RestartSec=2',
    // Do not restart after errors that would only recur.
    `RestartPreventExitStatus=${EXIT.usage} ${EXIT.denied} ${EXIT.configuration}`,
    'TimeoutStopSec=5min',
    'KillMode=mixed',
    ...(isRoot ? ['StateDirectory=mesh', 'StateDirectoryMode=0700'] : []),
    // Give the group, if it exists, the socket rather than the runtime directory: systemd resets the directory's group
    // before each command of the unit.
    ...(isRoot
      ? ['RuntimeDirectory=mesh', `ExecStartPost=-+/bin/chgrp ${GROUP} %t/mesh/${SOCKET_FILE}`]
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
    path: isRoot ? `/etc/systemd/system/${NAME}` : join(home, '.config/systemd/user', NAME),
    commands: [
      `${control} daemon-reload`,
      `${control} enable --now mesh-node`,
      ...(isRoot ? [] : ['loginctl enable-linger # also while you are not logged in']),
    ],
  }
}

/** Escapes one ExecStart argument; see "COMMAND LINES" in systemd.service(5) and specifiers in systemd.unit(5). */
function systemdWord(word: string): string {
  const text = word.replaceAll('%', '%%').replaceAll('$', '$$$$')
  if (/^[^\s"'\\;]+$/.test(text)) return text
  return `"${text.replaceAll('\\', '\\\\').replaceAll('"', String.raw`\"`)}"`
}
