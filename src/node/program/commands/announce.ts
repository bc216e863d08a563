/** What is told of a node that has become ready: to a terminal a banner, else one line of the log. */
import type { Logger } from 'pino'
import { fold } from '../../../base/fold.ts'
import type { Config } from '../../config/config.ts'
import { isSaid, type Resolution } from '../../config/resolve-config.ts'
import type { Daemon } from '../node-system.ts'
import { packageVersion } from '../../process/version.ts'

export function announce(
  { settings, file }: Resolution,
  config: Config,
  { ready, summary, isStandby }: Pick<Daemon, 'ready' | 'summary' | 'isStandby'>,
  {
    log,
    err,
    columns,
  }: {
    readonly log: Logger
    readonly err: (text: string) => void
    /** Of the terminal; undefined where it is not known. */
    readonly columns?: number | undefined
  },
): void {
  const { data, roles, parents } = config
  const version = packageVersion()
  if (config.log.format === 'json') {
    const { name, peerId, listen, http, socket } = ready
    log.info(
      { version, name, peerId, data, roles, parents, listen, http, socket, summary },
      'the node became ready',
    )
    return
  }
  if (isStandby === true) {
    err(
      `mesh-node ${version}  root "${ready.name}"  data ${data}\n  standby   it takes over when the leader fails: mesh root ls\n`,
    )
    return
  }
  const isDefault = settings.every(({ source }) => source === 'default')
  const client = isSaid({ settings }, 'node.data') ? `mesh --data ${data}` : 'mesh'
  const isRoot = parents.length === 0
  const place = isRoot ? 'without a parent' : `with work from ${parents.join(' or ')}`
  err(
    [
      `mesh-node ${version}  node "${ready.name}"  data ${data}`,
      ...fold(
        [
          isDefault && isRoot
            ? `  no configuration found: running as a single machine (${roles.join(', ')})`
            : `  roles     ${roles.join(', ')}, ${place}${file === undefined ? '' : `, as ${file} says`}`,
          ...column('worker', summary),
        ],
        columns,
      ),
      // Addresses are there to be copied: each has a line, which the terminal may wrap.
      `  peer id   ${ready.peerId}`,
      ...column('listening', ready.listen.length > 0 ? ready.listen : ['not for other nodes']),
      `  http      ${ready.http === '' ? 'none' : `${ready.http}/`}`,
      `  socket    ${ready.socket}`,
      // What a member's certificate is for is often not to submit.
      `  ready     try:  ${client} ${isRoot ? 'run -- gcc --version' : 'nodes'}`,
      ...(isRoot ? [`            add a machine:  ${client} token create`] : []),
      '',
    ].join('\n'),
  )
}

/** Values below each other, the first one beside their name. */
const column = (name: string, values: readonly string[]): string[] =>
  values.map((value, at) => `  ${(at === 0 ? name : '').padEnd(10)}${value}`)
