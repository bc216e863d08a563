/** `mesh-node authority …`: exports, imports and rotates the mesh's CA key. */
import { readFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Clock } from '../../../base/clock.ts'
import { EXIT, MeshError } from '../../../base/errors.ts'
import { formatDuration } from '../../../base/units.ts'
import { NODE_FILE, DaemonInfoFile } from '../../../wire/machines/node-file.ts'
import { shortId } from '../../../wire/trust/short-id.ts'
import { REPLACED_OVERLAP_MS } from '../../../wire/trust/trust-fact.ts'
import { requestReload } from '../../process/request-reload.ts'
import { findLockHolder, openNodeDirectory } from '../../process/node-directory.ts'
import { identityDirectory, openIdentity } from '../../process/identity.ts'
import { isEnrolledInEtcd } from '../../roots/etcd-marker.ts'
import { exportAuthority, importAuthority, rotateAuthority } from '../../trust/authority-key.ts'
import { readMembership } from '../../trust/membership-file.ts'
import { checkNoOtherMembers } from '../../trust/check-no-other-members.ts'
import { checkCaKeyIsCurrent } from '../../trust/trust.ts'
import type { LoadedConfig, CommandWithConfig } from './node-command.ts'

const EXPORT_BYTES_MAX = 256 * 1024

export const AUTHORITY_COMMANDS: readonly CommandWithConfig[] = [
  {
    name: 'authority export',
    help: 'print the CA key of the mesh, for a backup',
    reads: 'the configuration',
    async run({ config }, { out, err }) {
      out(`${await exportAuthority(identityDirectory(config.data))}\n`)
      err('whoever has this can let anybody into the mesh: keep it offline\n')
      return EXIT.ok
    },
  },
  {
    name: 'authority import',
    help: 'restore it from stdin on a new root, best before its first start',
    reads: 'the configuration',
    run: takeKey,
  },
  {
    name: 'authority rotate',
    help: 'switch to a new CA key; old certificates stay valid until they expire',
    reads: 'the configuration',
    run: (configured, system) => rotate(configured, system, configured.config.trust.certificateMs),
  },
  {
    name: 'authority replace',
    help: 'the same within an hour, if the old key may be compromised',
    reads: 'the configuration',
    run: (configured, system) => rotate(configured, system, REPLACED_OVERLAP_MS),
  },
]

/** Imports a CA key. A root that has no members yet abandons its own mesh for the key's mesh. */
async function takeKey(
  { config: { data } }: LoadedConfig,
  { clock, random, readInput, err }: Parameters<CommandWithConfig['run']>[1],
): Promise<number> {
  const directory = identityDirectory(data)
  const membership = await readMembership(directory)
  if (membership !== undefined)
    throw new MeshError(
      'MESH0604',
      `this node has joined the mesh ${shortId(membership.mesh)}, and is not its root`,
      { where: data, hints: ['give the root a data directory of its own: --data DIR'] },
    )
  await using held = new AsyncDisposableStack()
  const leave = async (): Promise<void> => {
    const adviceWhenTaken =
      'that node signs for another mesh: stop it, give it the key again, then start it'
    held.use(await openNodeDirectory({ path: data, temporary: tmpdir(), adviceWhenTaken }))
    await checkNoOtherMembers(data, await openIdentity({ random }, { directory: data }), [
      'give the key a data directory of its own: --data DIR',
    ])
  }
  const { mesh } = await importAuthority(directory, await readInput(EXPORT_BYTES_MAX), leave)
  err(`this node signs for the mesh ${shortId(mesh)}\n`)
  err(await told(clock, data))
  return EXIT.ok
}

async function rotate(
  { config }: LoadedConfig,
  { random, clock, err }: Parameters<CommandWithConfig['run']>[1],
  overlapMs: number,
): Promise<number> {
  const wallMs = clock.wallMs()
  const directory = identityDirectory(config.data)
  await checkLeading(config.data)
  await checkCaKeyIsCurrent(config.data)
  const { mesh } = await rotateAuthority({ random }, directory, { wallMs, overlapMs })
  err(
    [
      `another key signs for the mesh ${shortId(mesh)}: export it, since earlier exports are obsolete`,
      `members renew their certificates automatically${overlapMs > REPLACED_OVERLAP_MS ? '' : `; one that is offline for ${formatDuration(overlapMs)} must join again`}`,
      '',
    ].join('\n'),
  )
  err(await told(clock, config.data))
  return EXIT.ok
}

/** With etcd, throws unless this root is the running leader: rotating a standby's stale CA key would have no effect. */
async function checkLeading(data: string): Promise<void> {
  if (!isEnrolledInEtcd(data)) return
  const isRunning = (await findLockHolder(data)) !== undefined
  const text = isRunning
    ? await readFile(join(data, NODE_FILE), 'utf8').catch(() => undefined)
    : undefined
  if (text !== undefined && DaemonInfoFile.parse(JSON.parse(text)).listen.length > 0) return
  throw new MeshError('MESH0116', 'only the running leader can rotate the CA key', {
    where: data,
    hints: ['see which root leads: mesh root ls'],
  })
}

/** Makes a running daemon reload the key. Returns the message for the user. */
async function told(clock: Clock, data: string): Promise<string> {
  return (await findLockHolder(data)) === undefined ? '' : requestReload(clock, data)
}
