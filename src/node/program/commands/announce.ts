/** Announces that the node is ready: a banner on a terminal, otherwise one log line. */
import type { Logger } from 'pino'
import { wordWrapLines } from '../../../base/word-wrap.ts'
import type { Config } from '../../config/config.ts'
import { isExplicitlySet, type ResolvedConfig } from '../../config/resolve-config.ts'
import type { Daemon } from '../node-system.ts'
import { packageVersion } from '../../../io/package-version.ts'

export function announceReady(
  { settings, file }: ResolvedConfig,
  config: Config,
  { ready, summary, isStandby }: Pick<Daemon, 'ready' | 'summary' | 'isStandby'>,
  {
    log,
    err,
    columns,
  }: {
    readonly log: Logger
    readonly err: (text: string) => void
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
  const client = isExplicitlySet({ settings }, 'node.data') ? `mesh --data ${data}` : 'mesh'
  const isRoot = parents.length === 0
  const place = isRoot ? 'without a parent' : `with work from ${parents.join(' or ')}`
  err(
    [
      `mesh-node ${version}  node "${ready.name}"  data ${data}`,
      ...wordWrapLines(
        [
          isDefault && isRoot
            ? `  no configuration found: running as a single machine (${roles.join(', ')})`
            : `  roles     ${roles.join(', ')}, ${place}${file === undefined ? '' : `, as ${file} says`}`,
          ...column('worker', summary),
        ],
        columns,
      ),
      // Do not word-wrap addresses, so that they can be copied.
      `  peer id   ${ready.peerId}`,
      ...column('listening', ready.listen.length > 0 ? ready.listen : ['not for other nodes']),
      `  http      ${ready.http === '' ? 'none' : `${ready.http}/`}`,
      `  socket    ${ready.socket}`,
      // Suggest a build only on the root, since a member often lacks permission to submit.
      `  ready     try:  ${client} ${isRoot ? 'run -- gcc --version' : 'nodes'}`,
      ...(isRoot ? [`            add a machine:  ${client} token create`] : []),
      '',
    ].join('\n'),
  )
}

/** Formats one value per line, with `name` as a label on the first. */
const column = (name: string, values: readonly string[]): string[] =>
  values.map((value, at) => `  ${(at === 0 ? name : '').padEnd(10)}${value}`)
