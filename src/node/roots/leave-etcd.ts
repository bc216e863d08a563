/** Moves the state of a mesh from etcd into the data directory of one of its roots. */
import { tmpdir } from 'node:os'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { keepAlive } from '../../base/keep-alive.ts'
import type { Random } from '../../base/random.ts'
import type { Config } from '../config/config.ts'
import { openNodeDirectory } from '../process/node-directory.ts'
import { nameIn } from '../trust/register.ts'
import { openCandidate } from './candidate.ts'
import { FOUNDER, ROOTS } from './election.ts'
import { removalOf } from './etcd-log.ts'
import { readMarker, removeMarker } from './etcd-marker.ts'
import { LOGS, snapshotOf } from './etcd-state.ts'
import { writeLocalState } from './local-state.ts'

/** Roots that were killed are listed until their leases expire. */
const ALONE_MS = 2_000

/** Returns the name of the root. Throws MESH0105, MESH0117, and MESH0604 while another root runs. */
export async function leaveEtcd(
  deps: { readonly clock: Clock; readonly random: Random; readonly log: Logger },
  config: Config,
): Promise<string | undefined> {
  const { data, name, ha } = config
  using _ = keepAlive()
  await using held = await openNodeDirectory({
    path: data,
    temporary: tmpdir(),
    adviceWhenTaken: 'stop all roots first',
  })
  if (readMarker(held.path)?.mayFound !== false)
    throw new MeshError('MESH0604', 'this root does not keep its state in etcd', { where: data })
  await using candidate = await openCandidate(deps, config)
  const { election, space, identity } = candidate
  const others = (): string[] => [...election.state.live].filter((other) => other !== name)
  const isAlone = (): boolean =>
    election.state.leader?.name === name && election.state.live.has(name) && others().length === 0
  if (!(await election.changed.until(isAlone, ha.leaseSeconds * 1000 + ALONE_MS))) {
    if (election.problem !== undefined) throw new MeshError('MESH0117', election.problem)
    const why =
      others().length > 0
        ? `other roots are running: ${others().join(', ')}`
        : 'etcd has no state of this mesh'
    throw new MeshError('MESH0604', why, { hints: ['stop all roots first'] })
  }
  const term = await election.won
  const snapshot = await snapshotOf(space)
  await writeLocalState(data, snapshot)
  await removeMarker(data)
  await term.write([...LOGS.map(removalOf), { delete: FOUNDER }, removalOf(`${ROOTS}/known`)])
  return nameIn(snapshot.members, identity.peerId)
}
