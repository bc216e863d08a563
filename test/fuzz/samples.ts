/** Seed samples for fuzzing: one valid message of each kind, with all optional fields. */
import type { CasMessage } from '../../src/wire/blobs/cas-messages.ts'
import { encodeCbor, encodeObject } from '../../src/wire/codec/cbor.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { encodeAction } from '../../src/wire/jobs/action.ts'
import type { JournalRecord, RequestWire } from '../../src/wire/work/journal-records.ts'
import type { PeerRecord } from '../../src/wire/trust/peer-record.ts'
import { signRecord } from '../../src/wire/trust/peer-record.ts'
import { countersignResult, signResult } from '../../src/wire/jobs/result.ts'
import { signCallerProof } from '../../src/wire/trust/proof.ts'
import { ROLES } from '../../src/wire/trust/roles.ts'
import {
  NodeRpcCall,
  type DesiredStateMessage,
  type HelloMessage,
  type Lease,
  type RequirementWire,
  type SyncMessage,
  type WorkMessage,
} from '../../src/wire/work/work-messages.ts'
import {
  derivation,
  environment,
  fileEntry,
  requestWire,
  submissionOf,
} from '../scheduler/samples.ts'
import { ACTION, BUILDER, DERIVATION, OWNER, RESULT } from '../wire/samples.ts'
import { certify, MEMBER, PROOF, REVOCATION, say } from '../wire/trust/samples.ts'

const attempt = 'a-23456789abcdefgh'
const job = 'j-23456789abcd'
const request = 'r-23456789abcd'
const digest = sha256('blob')
const node = { peerId: BUILDER.peerId, name: 'build-1' }
const atWall = 1_700_000_000_000
/** The key of a class of jobs with the same requirements. */
export const CLASS = sha256('class').slice(0, 32)
const userland = { base: sha256('base'), tools: { flex: sha256('flex'), m4: null } }
const resources = { cpus: 4, memoryBytes: 2 ** 34, diskBytes: 2 ** 37 }
const measured = { memoryBytes: 1e9, memoryFrom: 'cgroup', diskBytes: 1e6, speed: 1.5 } as const
const signed = countersignResult(signResult(RESULT, BUILDER), OWNER)
const bytes = { peer: 1, mirror: 2, local: 3 }

export const RECORD: PeerRecord = signRecord(
  {
    peerId: BUILDER.peerId,
    name: 'build-1',
    roles: ['worker', 'store'],
    addresses: ['/ip4/10.0.0.7/tcp/7421'],
    http: 'https://10.0.0.7:7420',
    tls: sha256('certificate'),
    loopback: 'boot-1',
  },
  7,
  BUILDER,
)

export const REQUEST = requestWire(
  'r',
  [
    derivation('a', {
      sources: ['s'],
      tools: ['flex'],
      image: ['rootfs'],
      variants: [{ host: 'aarch64-linux', machine: 'x86_64-linux', image: [] }],
    }),
    derivation('b', { after: ['a'], cpus: 2, cpusMax: 8, features: ['kvm'] }),
    derivation('c', { urls: ['https://example.org/x'] }),
  ],
  { waitLimitMs: 1000 },
)

const vote = {
  attempt,
  node,
  action: sha256('action'),
  system: 'x86_64-linux',
  userland,
  outputs: RESULT.outputs,
  error: null,
  log: RESULT.log,
}

const hello: HelloMessage = {
  type: 'hello',
  features: ['tree', 'keep'],
  mesh: '0.1.0',
  protocols: ['/mesh/work/1'],
  record: RECORD,
  boot: 'boot-1',
  epoch: 3,
}

const requirement: RequirementWire = {
  hosts: ['x86_64-linux'],
  isFetch: false,
  sealed: true,
  features: ['kvm'],
  tools: ['flex'],
  cpusMin: 1,
  cpusMax: 4,
  memoryBytes: 1e9,
  diskBytes: 1e9,
  bindings: [['x86_64-linux', userland]],
  places: [{ system: 'x86_64-linux', machine: 'x86_64-linux', image: true }],
  machine: 'x86_64-linux',
}

const finished = {
  attempt,
  usage: RESULT.usage,
  phases: { build: 5 },
  bytes,
  runner: node,
  measured,
}

export const SYNC: SyncMessage = {
  type: 'sync',
  seq: 7,
  ackSeq: 6,
  state: 'ready',
  note: 'all is well',
  environments: [
    {
      ...environment({ tools: { m4: null, flex: '1' }, features: ['kvm'], machine: 'i686-linux' }),
      images: [{ name: 'cc', digest }],
    },
  ],
  capacity: resources,
  running: [
    {
      attempt,
      phase: 'building',
      phases: { fetch: 12 },
      runner: node,
      awayMs: 5,
      held: resources,
    },
  ],
  finished: [
    { ...finished, outcome: { kind: 'built', result: signed } },
    {
      ...finished,
      outcome: {
        kind: 'failed',
        code: 'MESH0401',
        message: 'exit code 1',
        exitCode: 1,
        log: RESULT.log,
        logTail: 'no',
        kept: fileEntry('kept'),
      },
    },
    { ...finished, outcome: { kind: 'missing', inputs: [digest], message: 'gone' } },
    {
      ...finished,
      outcome: {
        kind: 'infrastructure',
        code: 'MESH0505',
        message: 'broke',
        died: true,
        log: RESULT.log,
      },
    },
    { ...finished, outcome: { kind: 'cancelled', isHandedBack: true, log: RESULT.log } },
    { ...finished, outcome: { kind: 'refused', scope: 'name', reason: 'no', forMs: 1000 } },
    { ...finished, outcome: { kind: 'returned', message: 'no room' } },
  ],
  bundle: {
    slots: 3,
    cpus: { total: 8, busy: 2 },
    offers: [{ class: CLASS, environment: 0, count: 2, speed: 1.5, freeInMs: 0 }],
  },
  away: { environments: [environment()], capacity: resources },
  recoveringMs: 100,
  speed: 1.2,
  policy: {
    name: 'when-idle',
    cpus: 2,
    of: 4,
    wholeMemoryBytes: 2 ** 34,
    reason: 'its owner is there',
    untilWall: atWall,
  },
  facts: [{ name: 'cpu', value: 'EPYC', source: 'probed', how: '/proc/cpuinfo' }],
}

const limits = {
  timeoutMs: 1000,
  maxSilentMs: 1000,
  maxLogBytes: 4096,
  maxOutputBytes: 1e6,
  keepFailed: true,
}

const lease: Lease = {
  attempt,
  job,
  name: 'hello',
  action: encodeAction(ACTION),
  jobKey: sha256('job'),
  userland,
  isolation: 'namespace',
  host: 'x86_64-linux',
  features: ['kvm'],
  epoch: 3,
  cpus: 2,
  cpusMax: 4,
  memoryBytes: 1e9,
  diskBytes: 1e9,
  memoryLimitBytes: 2e9,
  limits,
  hints: [[digest, [0]]],
  peers: [RECORD],
  urls: ['https://example.org/x'],
  terms: {
    host: 'x86_64-linux',
    machine: 'x86_64-linux',
    features: ['kvm'],
    cpusMin: 1,
    cpusMax: 4,
    priority: 50,
    estimateMs: 1000,
    avoid: [BUILDER.peerId],
    barred: [OWNER.peerId],
    class: CLASS,
  },
}

export const DESIRED: DesiredStateMessage = {
  type: 'desired',
  seq: 7,
  ackSeq: 6,
  epoch: 3,
  grants: [lease],
  limits: [{ attempt, limits }],
  cancel: [attempt],
  ack: [attempt],
  tools: ['flex'],
  classes: [{ key: CLASS, requirement }],
  ancestors: [node, { peerId: OWNER.peerId, name: 'root' }],
  drains: [{ id: 'd', selector: 'ci-*', reason: 'moved', by: 'ann', atWall, leftMs: 1000 }],
  slotOrders: [{ id: 's', selector: 'ci-*', cpus: 2, reason: '', by: 'ann', atWall, leftMs: null }],
  leaseMs: 20_000,
  slots: { cpus: 2, leftMs: null },
  allotments: [{ attempt, cpus: 2 }],
  claims: [{ attempt, cpus: 2, why: 'person' }],
}

/** A proof with all roles, valid for any call that a trusted node forwards. */
export const proof = signCallerProof(
  { ...PROOF, certificate: null, subject: null, roles: [...ROLES], notAfterWallMs: 8.64e15 },
  MEMBER,
)
const entry = { kind: 'dir', digest, size: 2 } as const
const image = { digest, size: 2, system: 'x86_64-linux', label: 'debian-12', from: node }

/** Returns a sample of each call, with `record` for every node in them. */
export const callsWith = (record: PeerRecord, wanted: RequestWire): readonly NodeRpcCall[] => [
  { method: 'submitSigned', submission: submissionOf(wanted), hops: 1 },
  { method: 'api', verb: 'POST', path: '/api/nodes/drain', body: '{}', proof, hops: 0 },
  { method: 'events', request, proof, hops: 0 },
  { method: 'certify', holder: BUILDER.peerId, certificate: certify() },
  { method: 'trust', known: { digest, count: 1 }, facts: [say(REVOCATION)], from: 0 },
  {
    method: 'locate',
    refs: [{ digest, size: 1 }],
    entries: [entry],
    failed: [BUILDER.peerId],
    asksStores: true,
    watch: [digest],
    absent: [[digest, BUILDER.peerId]],
    asker: BUILDER.peerId,
  },
  {
    method: 'announce',
    from: { digest, count: 1 },
    added: [digest, sha256('other')],
    gone: [digest],
    to: { digest, count: 2 },
    of: BUILDER.peerId,
  },
  { method: 'appeared', digests: [digest] },
  { method: 'token', holder: BUILDER.peerId, certificate: digest },
  { method: 'results', keys: [digest] },
  { method: 'offer', results: [signed] },
  {
    method: 'below',
    isWhole: true,
    added: [{ record, parent: OWNER.peerId }],
    gone: [BUILDER.peerId],
  },
  {
    method: 'down',
    to: BUILDER.peerId,
    call: encodeObject(NodeRpcCall, { method: 'appeared', digests: [digest] }),
  },
  { method: 'survey', path: '/api/nodes', requirement, depth: 1 },
  { method: 'search', digests: [digest], depth: 1 },
  { method: 'pull', entries: [entry], from: [record] },
  { method: 'push', entries: [entry], to: record },
  { method: 'check', entries: [entry] },
  { method: 'keep', base: digest, add: [{ digest, size: 2, kind: 'dir' }], remove: [digest] },
  { method: 'images', owner: OWNER.peerId, images: [{ name: 'cc', digest, size: 2 }] },
]

export const CALLS = callsWith(RECORD, REQUEST)

export const MESSAGES: readonly WorkMessage[] = [
  hello,
  SYNC,
  DESIRED,
  ...CALLS.map((call, id): WorkMessage => ({ type: 'call', id, call })),
  { type: 'answer', id: 1, body: encodeCbor({ ok: true, bytes: 1, message: '' }), done: true },
  {
    type: 'answer',
    id: 1,
    body: null,
    error: { code: 'MESH0505', message: 'no', hints: ['later'] },
    done: true,
  },
  { type: 'abort', id: 1 },
]

/** A sample of each blob protocol message. */
export const CAS_MESSAGES: readonly CasMessage[] = [
  { type: 'hello', v: 1, features: ['swarm', 'chunks'] },
  { type: 'have', id: 1, digests: [digest, sha256('b')] },
  { type: 'haveReply', id: 1, bits: Uint8Array.of(3) },
  { type: 'get', id: 2, items: [{ digest, size: 10, offset: 5, length: 5 }] },
  { type: 'no', id: 2, items: [0, 3], why: 'absent' },
  { type: 'cancel', id: 2 },
  { type: 'offer', id: 3, refs: [{ digest, size: 10 }] },
  { type: 'offerReply', id: 3, ok: false, message: 'no room' },
  { type: 'ping', id: 4 },
  { type: 'pong', id: 4 },
  { type: 'join', digest, size: 10, list: digest, bitmap: Uint8Array.of(1) },
  { type: 'bits', digest, added: [1, 2], bitmap: Uint8Array.of(1) },
  { type: 'leave', digest },
  { type: 'chunks', id: 5, digest, offset: 0 },
  { type: 'chunksReply', id: 5, size: 3, bytes: Uint8Array.of(1, 2, 3) },
]

const lever = { request, derivation: 'hello', by: 'ann', atWall }

/** Samples of the largest journal records. The fuzzer derives similar kinds from them. */
export const FACTS: readonly JournalRecord[] = [
  { type: 'epoch', epoch: 3 },
  { type: 'accepted', request: { ...REQUEST, audits: { job, vote } } },
  { type: 'bound', request, system: 'x86_64-linux', userland },
  { type: 'joined', request, derivation: 'hello', job, key: digest },
  {
    type: 'granted',
    job,
    attempt,
    node,
    boot: 'boot-1',
    system: 'x86_64-linux',
    machine: 'x86_64-linux',
    isolation: 'namespace',
    label: 'debian-12',
    action: digest,
    userland,
    ...resources,
    atWall,
  },
  { type: 'adopted', attempt, node, boot: 'boot-1' },
  {
    type: 'ended',
    attempt,
    state: 'lost',
    error: 'gone',
    usage: RESULT.usage,
    phases: { build: 5 },
    bytes,
    log: RESULT.log,
    exitCode: 1,
    runner: node,
    cause: 'died',
    measured,
    speed: 1.5,
    atWall,
  },
  {
    type: 'learnt',
    isFirst: true,
    estimates: [['hello', [['done', 1000, 2, 3, 0.9]]]],
    usage: [['ann', 12.5]],
    atWall,
  },
  {
    type: 'pinned',
    request,
    derivation: 'hello',
    action: digest,
    outputs: RESULT.outputs,
    cached: false,
    log: RESULT.log,
    exitCode: 0,
    store: node,
    agreed: 2,
  },
  {
    type: 'failed',
    request,
    derivation: 'hello',
    failure: {
      job,
      name: 'hello',
      code: 'MESH0401',
      message: 'exit code 1',
      node: 'build-1',
      logTail: 'no',
      kept: 'bafy',
    },
  },
  { type: 'closed', request, state: 'done', rootBytes: 0, replicas: 2, atWall },
  { type: 'diverged', job, name: 'hello', request, found: 'audit', votes: [vote, vote], atWall },
  { type: 'held', ...lever, reason: 'wait' },
  { type: 'sized', ...lever, cpus: null },
  {
    type: 'drained',
    id: 'd',
    selector: 'ci-*',
    reason: '',
    by: 'ann',
    atWall,
    deadlineWall: null,
  },
  { type: 'quarantined', node, reason: 'it failed', times: 1, forMs: 1000, atWall },
  {
    type: 'image-set',
    ...image,
    name: 'cc',
    sizeBytes: 1,
    fileCount: 1,
    version: 1,
    by: 'ann',
    atWall,
  },
]

export { DERIVATION, RESULT }
