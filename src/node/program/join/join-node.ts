/** Joins a mesh as the node of a data directory. */
import { tmpdir } from 'node:os'
import { hasCode, MeshError } from '../../../base/errors.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'
import { randomId } from '../../../base/random.ts'
import { decodeJoinToken, type JoinToken } from '../../../wire/trust/join-token.ts'
import { shortId } from '../../../wire/trust/short-id.ts'
import type { Config } from '../../config/config.ts'
import type { ProcessServices } from '../node-system.ts'
import {
  dropReplacementIdentity,
  identityDirectory,
  openIdentity,
  openReplacementIdentity,
  activateReplacementIdentity,
  writeIdentity,
  type Identity,
} from '../../process/identity.ts'
import { openNodeDirectory } from '../../process/node-directory.ts'
import { packageVersion } from '../../../io/package-version.ts'
import { etcdEnrollmentWriter, readEtcdEnrollment } from '../../roots/etcd-marker.ts'
import { readAuthority } from '../../trust/authority-key.ts'
import {
  readMembership,
  writeMembership,
  writePendingMembership,
} from '../../trust/membership-file.ts'
import { checkNoOtherMembers } from '../../trust/check-no-other-members.ts'
import { joinMesh, type JoinResult } from './join-mesh.ts'

/** Joins with the node's key and stores the membership. No daemon may be running. Throws MESH0604, `joinMesh` errors. */
export async function joinNode(
  text: string,
  config: Config,
  system: ProcessServices,
  { hasNewKey, isForced }: { readonly hasNewKey: boolean; readonly isForced: boolean },
): Promise<JoinResult> {
  const token = decodeJoinToken(text)
  // Lock the directory, so that no daemon reads half-written files.
  await using directory = await openNodeDirectory({
    path: config.data,
    temporary: tmpdir(),
    adviceWhenTaken: 'if systemd runs it: join with --service; else stop it, then join again',
  })
  const identity = identityDirectory(directory.path)
  const own = await openIdentity(system, { directory: config.data })
  if (readEtcdEnrollment(config.data) !== undefined)
    throw new MeshError('MESH0604', 'this data directory is that of a root which uses etcd', {
      where: config.data,
      hints: ['join with an empty one: --data DIR'],
    })
  if (!isForced) await checkFree(config.data, own, token)
  const key = hasNewKey ? await openReplacementIdentity(system, { directory: config.data }) : own
  const log = await system.createLogger({ ...config.log, level: 'error' })
  const joined = await joinMesh(
    { clock: system.clock, log },
    {
      token,
      identity: key,
      name: config.name,
      program: packageVersion(),
      signal: new AbortController().signal,
    },
  ).catch(async (error: unknown) => {
    // Discard the new key only if it is revoked: after a lost response, only the same key can reuse the join token.
    if (hasCode(error, 'MESH0113')) await dropReplacementIdentity(config.data)
    throw error
  })
  if (joined.standby !== undefined) {
    const { key: seed, ...place } = joined.standby
    if ((await readMembership(identity)) !== undefined)
      throw new MeshError('MESH0604', 'a member cannot become a root in the same data directory', {
        where: config.data,
        hints: ['make another token, and join with an empty directory: --data DIR'],
      })
    await writeIdentity(config.data, seed)
    await etcdEnrollmentWriter(config.data).write({
      v: 1,
      ...place,
      instance: randomId(system.random, 'i'),
      mayFound: false,
      roles: joined.certificate.roles,
      name: config.name,
    })
  } else if (hasNewKey) {
    await writePendingMembership(identity, joined.membership)
    await activateReplacementIdentity(config.data, system.clock.wallMs())
    // Called for its side effect: it moves the pending membership file into place.
    await readMembership(identity)
  } else await writeMembership(identity, joined.membership)
  return joined
}

/** Throws MESH0604 if joining would make the node leave another mesh. */
async function checkFree(data: string, own: Identity, { root }: JoinToken): Promise<void> {
  const identity = identityDirectory(data)
  const before = await readMembership(identity)
  if (before !== undefined) {
    // Rejoining the same root is allowed, e.g. to change roles or replace an expired certificate.
    if (before.parents.some((parent) => parent.endsWith(root))) return
    throw new MeshError('MESH0604', `this node belongs to the mesh ${shortId(before.mesh)}`, {
      hints: ['leave that one: --force', 'or belong to both: --data DIR'],
    })
  }
  if ((await readAuthority(identity)) === undefined) return
  await checkNoOtherMembers(data, own, [
    'give the new membership a data directory of its own: --data DIR',
    'or leave them alone: --force',
  ])
}

/** Returns the flags with which `mesh-node` finds a membership again. */
export function startFlagsOf(data: string, configFile: string | undefined): string {
  const file = configFile === undefined ? '' : `--config ${quoteIfNeeded(configFile)} `
  return `${file}--data ${quoteIfNeeded(data)}`
}

export function formatJoinResult(
  { certificate, root, address, standby }: JoinResult,
  { data, name: wanted }: Config,
  {
    runs,
    configFile,
    ports = [],
  }: {
    readonly runs: boolean
    readonly configFile?: string | undefined
    /** The ports at which the node will listen for other machines. */
    readonly ports?: readonly number[]
  },
): string {
  const flags = startFlagsOf(data, configFile)
  const { mesh, name, roles, tags, holder } = certificate
  const tagged =
    tags.length === 0 ? '' : `, ${tags.length === 1 ? 'tag' : 'tags'} ${tags.join(', ')}`
  return `${[
    `mesh ${shortId(mesh)}, root ${root} at ${address}: identity proved (pinned key matches)`,
    standby === undefined
      ? `joined as ${roles.join(', ')} "${name}" (${shortId(holder)})${tagged}`
      : `joined as the standby root "${wanted}", with the state in etcd at ${standby.urls.join(', ')}\n  it takes [trust] and [registries] from the mesh; give it --listen, and etcd's TLS and user`,
    ...(name === wanted || standby !== undefined
      ? []
      : [
          `  not "${wanted}": another member has that name, or this one had joined under another`,
          `  if "${wanted}" was this machine before: mesh nodes revoke ${wanted}, then mesh nodes forget ${wanted}, and join with --new-key`,
        ]),
    ...(ports.length === 0
      ? []
      : [
          `  the node listens for members at TCP ${ports.join(' and ')}: let them through its firewall`,
        ]),
    ...(runs
      ? []
      : [
          `next: mesh-node ${flags}`,
          `  or, to start it at boot, too: mesh-node install-service ${flags}`,
        ]),
  ].join('\n')}\n`
}
