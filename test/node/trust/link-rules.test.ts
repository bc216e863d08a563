/** Tests of authorization on peer links. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  restrictSyncToRoles,
  authorizePeerCall,
  authorizePeerRecord,
  withTags,
} from '../../../src/node/trust/link-rules.ts'
import {
  permissionsOfCertificate,
  FULL_PERMISSIONS,
  type PeerPermissions,
} from '../../../src/node/trust/peer-permissions.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { toSignedSubmission } from '../../../src/wire/work/signed-submission.ts'
import type { PeerRecord } from '../../../src/wire/trust/peer-record.ts'
import { ROLES, type Role } from '../../../src/wire/trust/roles.ts'
import { TrustState } from '../../../src/wire/trust/trust-state.ts'
import { NodeRpcCall, type SyncMessage } from '../../../src/wire/work/work-messages.ts'
import { derivation, environment, peerOf, requestWire } from '../../scheduler/samples.ts'
import { rolesFor } from '../../wire/trust/role-table.ts'
import {
  CERTIFICATE,
  certify,
  FIRST,
  MEMBER,
  NOW_MS,
  POLICY,
  REVOCATION,
  say,
} from '../../wire/trust/samples.ts'

const record: PeerRecord = {
  peerId: MEMBER.peerId,
  name: 'arm-1',
  roles: ['worker'],
  addresses: [],
  http: null,
}
const known = { digest: sha256(''), count: 0 }
const bytes = new Uint8Array(8)

/** Every RPC with the operation that it requires; undefined means that any member may call it. */
const CALLS: readonly [operation: string | undefined, call: NodeRpcCall][] = [
  [
    undefined,
    {
      method: 'submitSigned',
      submission: toSignedSubmission(requestWire('r', [derivation('a')])),
      hops: 0,
    },
  ],
  [undefined, { method: 'api', verb: 'GET', path: '/api/top', body: '', proof: bytes, hops: 0 }],
  [undefined, { method: 'events', request: 'r-23456789', proof: bytes, hops: 0 }],
  [undefined, { method: 'certify', holder: MEMBER.peerId, certificate: bytes }],
  [undefined, { method: 'trust', known, facts: [], from: 0 }],
  ['find', { method: 'locate', refs: [], entries: [], failed: [] }],
  ['find', { method: 'announce', from: null, added: [], gone: [], to: known }],
  ['readBlobs', { method: 'token', holder: MEMBER.peerId, certificate: sha256('tls') }],
  ['readResults', { method: 'results', keys: [] }],
  ['relay', { method: 'offer', results: [] }],
  [
    'relay',
    {
      method: 'below',
      isWhole: true,
      added: [{ record, parent: peerOf('relay') }],
      gone: [],
    },
  ],
  ['lead', { method: 'appeared', digests: [] }],
  ['lead', { method: 'down', to: MEMBER.peerId, call: bytes }],
  ['lead', { method: 'power' }],
  ['lead', { method: 'handOver', call: { kind: 'bucket' } }],
  ['lead', { method: 'roots', list: { term: 1, leader: 'r1', roots: [] } }],
  ['lead', { method: 'survey', path: '/api/nodes', depth: 0 }],
  ['lead', { method: 'search', digests: [], depth: 0 }],
  ['lead', { method: 'pull', entries: [], from: [] }],
  ['lead', { method: 'push', entries: [], to: record }],
  ['lead', { method: 'check', entries: [] }],
  ['lead', { method: 'keep', base: null, add: [], remove: [] }],
  ['lead', { method: 'images', owner: peerOf('root'), images: [] }],
]

const standing = (...roles: readonly Role[]): PeerPermissions => ({ roles, tags: [] })

test('link-rules: each RPC is allowed only for the roles of its operation', () => {
  const methods = NodeRpcCall.options.map((option) => option.shape.method.value)
  assert.deepEqual(CALLS.map(([, { method }]) => method).toSorted(), methods.toSorted())
  for (const [operation, call] of CALLS)
    for (const role of ROLES) {
      const check = (): void => authorizePeerCall(call, standing(role), 'arm-1')
      if (operation === undefined || rolesFor(operation).includes(role)) check()
      else
        assert.throws(check, {
          code: 'MESH0123',
          message: `arm-1 may not ask for "${call.method}": its roles are ${role}`,
        })
    }
})

test('link-rules: any node may report that it has no descendants', () => {
  const nobody: NodeRpcCall = { method: 'below', isWhole: true, added: [], gone: [] }
  authorizePeerCall(nobody, standing('worker'), 'arm-1')
})

const judge = (
  said: Partial<PeerRecord>,
  by: PeerPermissions = FULL_PERMISSIONS,
  facts: Uint8Array<ArrayBuffer>[] = [],
) => {
  const trustState = new TrustState(FIRST.peerId)
  trustState.take(facts)
  return authorizePeerRecord({ ...record, ...said }, { trustState, by, nowWallMs: NOW_MS })
}

test('link-rules: a peer record must match its certificate, but may claim fewer roles', () => {
  const certificate = certify()
  for (const roles of [[], ['worker'], ['store', 'worker']] satisfies Role[][])
    assert.deepEqual(judge({ certificate, roles }), permissionsOfCertificate(CERTIFICATE))
  assert.throws(() => judge({ certificate, roles: ['worker', 'relay'] }), {
    code: 'MESH0123',
    message: 'arm-1 says that it is relay; its certificate allows worker, store',
  })
  assert.throws(() => judge({ certificate, name: 'root' }), {
    code: 'MESH0123',
    message: 'arm-1 says that its name is root',
  })
  assert.throws(() => judge({ certificate, peerId: peerOf('other') }), { code: 'MESH0210' })
  assert.throws(() => judge({ certificate }, FULL_PERMISSIONS, [say(REVOCATION)]), {
    code: 'MESH0113',
  })
})

test('link-rules: a node without a certificate gets the roles of the node that reports it', () => {
  assert.deepEqual(judge({}, { roles: ['relay', 'worker'], tags: ['release'] }), {
    roles: ['relay', 'worker'],
    tags: [],
  })
  assert.throws(() => judge({ roles: ['root'] }, standing('relay', 'worker')), {
    code: 'MESH0123',
  })
})

test('link-rules: a member must include its certificate in its peer record', () => {
  assert.throws(() => judge({}, permissionsOfCertificate(CERTIFICATE)), {
    code: 'MESH0123',
    message: 'arm-1 leaves its certificate out of its record',
  })
  const relay = { ...CERTIFICATE, holder: peerOf('relay') }
  assert.deepEqual(judge({}, permissionsOfCertificate(relay)).roles, relay.roles)
})

const SYNC: SyncMessage = {
  type: 'sync',
  seq: 1,
  ackSeq: 0,
  state: 'ready',
  note: '',
  environments: [environment({ features: ['kvm', 'tag:release', 'tag:trusted-builder+'] })],
  capacity: { cpus: 4, memoryBytes: 1, diskBytes: 1 },
  running: [{ attempt: 'a-23456789', phase: 'building', phases: {} }],
  finished: [],
  away: { environments: [], capacity: { cpus: 1, memoryBytes: 1, diskBytes: 1 } },
  recoveringMs: 1,
}
const featuresOf = ({ environments }: SyncMessage) => environments.map(({ features }) => features)

test('link-rules: only workers and relays may report environments, and only relays may report for other nodes', () => {
  const told = (role: Role) => {
    const { environments, running, away, recoveringMs } = restrictSyncToRoles(
      SYNC,
      standing(role),
      undefined,
    )
    return [environments.length, running.length, away !== undefined, recoveringMs]
  }
  assert.deepEqual(told('relay'), [1, 1, true, 1])
  assert.deepEqual(told('worker'), [1, 1, false, undefined])
  for (const role of ['store', 'mirror', 'client', 'operator'] as const)
    assert.deepEqual(told(role), [0, 0, false, undefined], role)
})

test("link-rules: tags come from the certificate, not from the node's own claims", () => {
  const { tags } = CERTIFICATE
  const worker: PeerPermissions = { roles: ['worker'], tags }
  assert.deepEqual(featuresOf(restrictSyncToRoles(SYNC, worker, undefined)), [
    ['kvm', 'tag:arm-lab', 'tag:release'],
  ])
  assert.deepEqual(featuresOf(restrictSyncToRoles(SYNC, worker, POLICY)), [
    ['kvm', 'tag:arm-lab', 'tag:release', 'tag:trusted-builder+'],
  ])
  assert.deepEqual(featuresOf(restrictSyncToRoles(SYNC, standing('worker'), POLICY)), [['kvm']])
  assert.deepEqual(featuresOf(withTags(SYNC, [])), [['kvm']])
})
