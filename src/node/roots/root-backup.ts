/** Streams a backup of a running root, whether its state is local or in etcd. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { Identity } from '../process/identity.ts'
import { packageVersion } from '../../io/package-version.ts'
import { encodeBackup } from '../state/backup-file.ts'
import type { Snapshot } from '../state/durable-state.ts'
import { memberNameOf } from '../trust/member-registry.ts'

export async function* rootBackup(
  clock: Clock,
  { seed, peerId }: Pick<Identity, 'seed' | 'peerId'>,
  take: () => Promise<Snapshot>,
): AsyncGenerator<Uint8Array> {
  // Every change before this time is in the backup.
  const at = new Date(clock.wallMs()).toISOString()
  const snapshot = await take()
  const root = memberNameOf(snapshot.members, peerId)
  if (root === undefined) throw new MeshError('MESH0604', 'etcd has no state of this mesh')
  const head = { root, program: packageVersion(), at }
  yield* encodeBackup(head, { ...snapshot, files: new Map([...snapshot.files, ['key', seed]]) })
}
