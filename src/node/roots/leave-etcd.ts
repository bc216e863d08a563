/** Moves the state of a mesh from etcd into the data directory of one of its roots. */
import { tmpdir } from 'node:os'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { keepAlive } from '../../base/keep-alive.ts'
import type { Random } from '../../base/random.ts'
import type { Config } from '../config/config.ts'
import { openNodeDirectory } from '../process/node-directory.ts'
import { memberNameOf } from '../trust/member-registry.ts'
import { openCandidate } from './candidate.ts'
import { ROLLBACK_WAIT_ETCD_LEASES } from './election.ts'
import { deleteLogChange } from './etcd-log.ts'
import { readEtcdEnrollment } from './etcd-marker.ts'
import { DELETE_SET_ROWS } from './etcd-set-rows.ts'
import { snapshotFromRows } from './etcd-state.ts'
import { writeLocalState } from './local-state.ts'
import {
  FOUNDING_ROOT_KEY,
  STATE_VERSION_KEY,
  REMOVED_ROOTS_KEY,
  ROOTS_PREFIX,
} from './roots-state.ts'
import { ETCD_LOG_NAMES } from './term.ts'

/** Time to wait for the other roots to disappear: a killed root stays listed until its etcd lease expires. */
const ALONE_MS = 2_000

/** Migrates the state and returns the root's name. Throws MESH0105, MESH0117, or MESH0604 if another root runs. */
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
  if (readEtcdEnrollment(held.path)?.mayFound !== false)
    throw new MeshError('MESH0604', 'this root does not keep its state in etcd', { where: data })
  await using candidate = await openCandidate(deps, config)
  const { election, identity } = candidate
  const others = (): string[] => [...election.state.live].filter((other) => other !== name)
  const isAlone = (): boolean =>
    election.state.leader?.name === name && election.state.live.has(name) && others().length === 0
  const etcdLeaseMs = ha.etcdLeaseSeconds * 1000
  await election.changed.until(isAlone, etcdLeaseMs + ALONE_MS)
  if (election.isBehind)
    await election.changed.until(isAlone, ROLLBACK_WAIT_ETCD_LEASES * etcdLeaseMs)
  if (!isAlone()) {
    if (election.problem !== undefined) throw new MeshError('MESH0117', election.problem)
    const why =
      others().length > 0
        ? `other roots are running: ${others().join(', ')}`
        : 'etcd has no state of this mesh'
    throw new MeshError('MESH0604', why, { hints: ['stop all roots first'] })
  }
  const term = await election.won
  await term.begin()
  const snapshot = snapshotFromRows(term.rows, election.state.removed)
  await writeLocalState(data, snapshot, (documents) => candidate.noteLoss(documents))
  await candidate.leave()
  const removals = [
    ...[...ETCD_LOG_NAMES, `${ROOTS_PREFIX}/known`].map(deleteLogChange),
    DELETE_SET_ROWS,
    ...[FOUNDING_ROOT_KEY, STATE_VERSION_KEY, REMOVED_ROOTS_KEY].map((key) => ({ delete: key })),
  ]
  await term.resign(async () => removals, term.lost)
  return memberNameOf(snapshot.members, identity.peerId)
}
