/**
 * What the OpenAPI document says of each route of a node. test/docs/openapi.test.ts compares this table with the routes of
 * a running node, and with their responses.
 */
import * as z from 'zod'
import type { RouteRule } from '../src/node/api/api-access.ts'
import { LogQuery } from '../src/node/logs/log-query.ts'
import {
  BATCH_CONTENT_TYPE,
  JobState,
  PREFER_BRIEF,
  RequestState,
  ShellQuery,
} from '../src/wire/api/api.ts'
import { Span } from '../src/wire/caches/caches.ts'
import { DeedQuery } from '../src/wire/trust/audit-entries.ts'
import { DigestHex } from '../src/wire/core/digest.ts'
import { HISTORY_MINUTES_MAX } from '../src/wire/work/timeline.ts'
import { TokenQuery } from '../src/wire/api/members.ts'
import type { SchemaName } from './openapi-schemas.ts'

/** JSON with that schema, a JSON array of it, one JSON value per line, or a media type without a schema. */
export type Content = SchemaName | `${SchemaName}[]` | `${SchemaName} lines` | `${string}/${string}`

export interface RouteDoc {
  readonly summary: string
  readonly description?: string
  /** Absent for the routes of the coordinator, whose own table has it. `public` needs no credentials. */
  readonly needs?: Exclude<RouteRule, 'owner'> | 'read' | 'nothing' | 'public'
  readonly query?: z.ZodObject
  readonly headers?: z.ZodObject
  readonly body?: Content
  readonly isBodyOptional?: true
  /** Absent for a response without a body. */
  readonly response?: Content
  /** Of success; 200 by default. */
  readonly status?: number
  /** Further statuses that have no problem document, with their meaning. */
  readonly others?: Readonly<Record<number, string>>
}

const BYTES = 'application/octet-stream'
const CBOR = 'application/vnd.ipld.dag-cbor'
const TEXT = 'text/plain'

const text = (description: string): z.ZodType => z.string().optional().describe(description)
const flag = (description: string): z.ZodType => z.literal('1').optional().describe(description)
const states = ({ options }: { readonly options: readonly string[] }): z.ZodType =>
  text(`A comma-separated list of: ${options.join(', ')}.`)
const limit = z.int().min(0).optional().describe('The maximum number of rows.')
const user = text('A glob that the user has to match.')
const attempt = text('The number of an attempt, from 1, or its id. The default is the last one.')

const get = (summary: string, response: Content, more: Partial<RouteDoc> = {}): RouteDoc => ({
  summary,
  response,
  ...more,
})
const post = (
  summary: string,
  body: Content | undefined,
  response: Content,
  more: Partial<RouteDoc> = {},
): RouteDoc => ({ summary, ...(body === undefined ? {} : { body }), response, ...more })

/** Requests and jobs have the same operator actions. */
const actions = (noun: 'request' | 'job', view: SchemaName): Record<string, RouteDoc> => {
  const at = `POST /api/${noun}s/{id}`
  const optional = { isBodyOptional: true } as const
  return {
    [`${at}/boost`]: post(`Set the priority of a ${noun}`, 'BoostOrder', view),
    [`${at}/hold`]: post(`Keep a ${noun} from starting`, 'HoldOrder', view, optional),
    [`${at}/release`]: post(`Release a held ${noun}`, undefined, view),
    [`${at}/retry`]: post(`Retry a ${noun}`, 'RetryOrder', view, optional),
    [`${at}/cancel`]: post(`Cancel a ${noun}`, undefined, view),
  }
}

/** A route that also answers HEAD. */
const withHead = (path: string, { response, ...doc }: RouteDoc): Record<string, RouteDoc> => ({
  [`GET ${path}`]: { ...doc, ...(response === undefined ? {} : { response }) },
  [`HEAD ${path}`]: { ...doc, summary: `${doc.summary} (headers only)` },
})

/** What the variables of the paths mean, by the segment before them or by their name. */
export const PATH_VARIABLES: Readonly<Record<string, z.ZodType>> = {
  'requests/{id}': z.string().describe('The id of a request, or a unique prefix of it.'),
  'jobs/{id}': z.string().describe('The id of a job, or a unique prefix of it.'),
  'logs/{id}': z.string().describe('The id of a job, or a unique prefix of it.'),
  'tokens/{id}': z.string().describe('The id of a join token.'),
  '{id}': z.string().describe('The name.'),
  '{hex}': DigestHex,
  '{name}': z.string().describe('The store path of a derivation, without the store directory.'),
  '{file}': z.string().describe('A file of a binary cache, such as `HASH.narinfo` or `nar/NAME`.'),
  '{machine}': z.enum(['x86_64', 'aarch64']),
}

/** By tag, then by method and path. */
export const ROUTE_DOCS: Readonly<Record<string, Readonly<Record<string, RouteDoc>>>> = {
  Status: {
    'GET /api/status': get('Get the status of this node and the mesh', 'Status', { needs: 'look' }),
    'GET /api/totals': get('Count nodes, CPUs and jobs', 'Totals'),
    'GET /api/top': get('Get the current load and the queue', 'Top'),
    'GET /api/timeline': get('List recent attempts by node and time', 'Timeline', {
      query: z.object({ after: text('The cursor of an earlier response: list only changes.') }),
    }),
    'GET /api/history': get('Get the load over time', 'History', {
      query: z.object({ minutes: z.int().min(1).max(HISTORY_MINUTES_MAX).default(60) }),
    }),
    'GET /api/live': get('Watch routes for changes', 'text/event-stream', {
      needs: 'look',
      description:
        'The event `rows` has the rows of a watched response that changed; `beat` keeps the connection alive. Each watched route checks its own permission.',
      query: z.object({
        watch: z.array(z.string()).describe('The path and query of a GET route.'),
        after: text('The id of the last event received.'),
      }),
      headers: z.object({ 'Last-Event-ID': text('Takes precedence over `after`.') }),
    }),
    'GET /api/openapi.json': get('Get this document', 'application/json', { needs: 'look' }),
    'GET /healthz': get('Check that the daemon runs', TEXT, { needs: 'public' }),
    'GET /livez': get('Check that the daemon runs (alias)', TEXT, { needs: 'public' }),
    'GET /readyz': get('Check that the node is ready', TEXT, {
      needs: 'public',
      description: 'The text is JSON with `ready` and `failing`, the list of failing checks.',
      others: { 503: 'A check fails.' },
    }),
    'GET /metrics': get('Get Prometheus metrics', TEXT, { needs: 'public' }),
  },
  Requests: {
    'PUT /api/requests/{id}': post('Submit a graph', 'Submission', 'RequestView', {
      needs: 'submit',
      description:
        'The client chooses the full id: `r-` and 6 to 32 lower-case letters or digits. Submitting the same id again returns the same request. With `partOf` the graph is a part of an open request, and the response is that request.',
    }),
    'POST /api/dry-run': post('Show what a graph would build', 'Submission', 'DryRun'),
    'GET /api/requests': get('List requests, newest first', 'RequestView[]', {
      query: z.object({
        ...{ state: states(RequestState), user, limit },
        outputs: z.literal('0').optional().describe('Omit the outputs.'),
      }),
    }),
    'GET /api/requests/{id}': get('Get a request', 'RequestView', {
      description:
        'Outputs and failure messages are empty for a caller who may not read them. A request in parts has outputs only with `outputs=1`, and lists its first 20 failures.',
      query: z.object({ outputs: flag('Fail with 403 instead of omitting the outputs.') }),
    }),
    'GET /api/requests/{id}/graph': get('Get the submitted graph', 'Graph', {
      query: z.object({ derivation: text('Return only the derivation with this name.') }),
    }),
    'GET /api/requests/{id}/outlook': get('Show what a request still has to build', 'DryRun', {
      query: z.object({
        if: z
          .literal('hopeless')
          .optional()
          .describe('Return an empty result unless a derivation matches no node.'),
      }),
    }),
    'GET /api/requests/{id}/events': get('Follow a request until it ends', 'Event lines', {
      headers: z.object({
        Prefer: z
          .literal(PREFER_BRIEF)
          .optional()
          .describe(
            'Omit the events of jobs. A request in parts has `results` events instead, and no outputs in `end`.',
          ),
      }),
    }),
    ...actions('request', 'RequestView'),
    'POST /api/requests/{id}/return': post(
      'Have the root run jobs of a session',
      'ReturnedJobs',
      'Empty',
    ),
    'GET /api/requests/{id}/report': get('Get the last report of a build', 'BuildReport'),
    'POST /api/requests/{id}/report': post(
      'Keep an open request open, or close it',
      'ReportOrder',
      'RequestView',
    ),
    'POST /api/requests/{id}/leave': post(
      'Report that the client will not download the outputs',
      undefined,
      'RequestView',
    ),
    'POST /api/requests/{id}/lost': post('Report a lost output', undefined, 'RequestView', {
      query: z.object({ derivation: z.string().describe('The derivation to build again.') }),
    }),
  },
  Jobs: {
    'GET /api/jobs': get('List jobs, newest request first', 'JobView[]', {
      query: z.object({
        request: text('The id of a request, or a unique prefix of it.'),
        ...{ state: states(JobState), user, limit },
        node: text('A glob that the node of an attempt has to match.'),
        name: text('A glob that the name of the derivation has to match.'),
        after: text('The id of a job; the list begins behind it.'),
      }),
    }),
    'GET /api/jobs/{id}': get('Get a job', 'JobView'),
    'GET /api/jobs/{id}/why': get('Explain why a job waits', 'Why', {
      query: z.object({ node: text('Explain it for this node only.') }),
    }),
    'GET /api/jobs/{id}/diff': get('Compare the builds of a job', 'JobDiff'),
    'GET /api/jobs/{id}/log': get('Read the log of a job as records', BYTES, {
      needs: 'read',
      description:
        'A record is a u8 stream (1 stdout, 2 stderr, 3 mesh, 4 a u64 offset at which to resume), u32 milliseconds since the start, a u32 length and the bytes, all big-endian. `follow` and `ignoreCase` take `1`; `stream` is a comma-separated list of stdout, stderr and mesh; `since` is in milliseconds, `offset` in bytes and `tail` in lines.',
      query: LogQuery,
    }),
    'GET /logs/{id}': get('Follow the log of a job as text', TEXT, {
      needs: 'read',
      query: z.object({ attempt }),
    }),
    'GET /api/jobs/{id}/shell': get('Prepare a shell in the sandbox of a job', 'ShellReady lines', {
      needs: 'machine',
      description:
        'The sandbox exists until the connection closes. `pid` is that of the client, and `argv` is a JSON array. The caller must be allowed to read the job.',
      query: ShellQuery,
    }),
    ...actions('job', 'JobView'),
    'POST /api/jobs/{id}/slots': post('Set the CPUs of a job', 'JobSlotsOrder', 'JobView'),
    'GET /api/audits': get('List reproducibility checks and differing results', 'Audits'),
  },
  Nodes: {
    'GET /api/nodes': get('List nodes', 'NodeView[]'),
    'GET /api/drains': get('List drains', 'DrainView[]'),
    'POST /api/nodes/drain': post('Drain nodes', 'DrainOrder', 'DrainView', {
      description: 'The drain also applies to matching nodes that connect later.',
    }),
    'POST /api/nodes/undrain': post('End a drain', 'UndrainOrder', 'Undrained'),
    'POST /api/nodes/forget': post('Forget offline nodes', 'ForgetOrder', 'Forgotten'),
    'POST /api/nodes/check': post(
      'Find the data that only one node has',
      'CheckOrder',
      'CheckProgress',
    ),
    'GET /api/slots': get('List CPU overrides', 'SlotsView'),
    'POST /api/nodes/slots': post('Set the CPUs that nodes offer', 'SlotsOrder', 'SlotsView'),
    'POST /api/local-builds': post(
      'Reserve CPUs for a build outside the mesh',
      'LocalBuild',
      'LocalShare lines',
      {
        needs: 'machine',
        description: 'Each line is the current share. Closing the connection releases the CPUs.',
      },
    ),
  },
  Blobs: {
    ...withHead(
      '/cas/{hex}',
      get('Download a blob', BYTES, {
        needs: 'readBlobs',
        query: z.object({
          fetch: flag('Fetch the blob from the mesh if this node lacks it.'),
          size: z.int().min(0).optional().describe('The size of the blob, if known.'),
          tree: flag('The blob is a tree: fetch its contents too.'),
          within: text('The digest of a tree that contains the blob.'),
        }),
        headers: z.object({
          Range: text('One range of bytes.'),
          'If-None-Match': text('An ETag.'),
        }),
        others: {
          206: 'The requested range.',
          304: 'The ETag matches.',
          400: 'The digest is malformed.',
          404: 'The node does not have the blob.',
          416: 'The range is outside the blob.',
          503: 'The blob is unavailable for now.',
        },
      }),
    ),
    'PUT /cas/{hex}': post('Upload a blob', BYTES, 'BatchAnswer', {
      needs: 'writeBlobs',
      headers: z.object({
        'Content-Range': text(
          '`bytes */SIZE` with an empty body asks where to resume; `bytes START-LAST/SIZE` sends the rest.',
        ),
      }),
    }),
    'POST /api/blobs': post('Upload small blobs', BATCH_CONTENT_TYPE, 'BatchAnswer', {
      needs: 'writeBlobs',
      description:
        'Each blob is preceded by its SHA-256 digest (32 bytes) and its size (u64, big-endian).',
    }),
    'POST /api/blobs/missing': post('Find the blobs that this node lacks', 'BlobRefs', 'Digests', {
      needs: 'writeBlobs',
    }),
    'POST /api/blobs/announce': post('Announce blobs to other nodes', 'BlobRefs', 'Digests', {
      needs: 'writeBlobs',
      description: 'The response lists those that this node has.',
    }),
    'POST /api/blobs/fetch': post('Fetch files and trees to this node', 'Entries', 'FetchAnswer', {
      needs: 'readBlobs',
    }),
    'POST /api/cache-hits': post(
      'Look up jobs at a keeper, and fetch their outputs',
      'HitQuery',
      'Hits',
      { needs: 'submit' },
    ),
    'POST /api/direct-jobs': post(
      'Run a job in a slot of its session',
      'DirectJob',
      'DirectOutcome',
      { needs: 'submit' },
    ),
    'POST /api/direct-jobs/release': post(
      'End the slots of a session',
      'SlotRelease',
      'SlotRelease',
      { needs: 'submit' },
    ),
    'GET /ac/{hex}': get('Get the signed action cache entry of an action', 'application/cbor', {
      needs: 'readResults',
      others: { 400: 'The digest is malformed.', 404: 'The action cache has no entry.' },
    }),
  },
  Storage: {
    'GET /api/storage': get('Get the disk usage of this node', 'Storage', { needs: 'look' }),
    'POST /api/gc': post('Collect garbage', 'GcRequest', 'GcReport', {
      needs: 'tend',
      isBodyOptional: true,
    }),
    'GET /api/pins': get('List pins', 'Pin[]', { needs: 'look' }),
    'POST /api/pins': post('Pin a blob or a tree', 'PinRequest', 'Pin', { needs: 'tend' }),
    'POST /api/pins/remove': post('Remove a pin', 'UnpinRequest', 'Pin', { needs: 'tend' }),
    'GET /api/mirrors': get('List mirrors', 'MirrorView[]', { needs: 'look' }),
    'POST /api/mirrors/test': post('Test mirrors', 'MirrorTestQuery', 'MirrorTest[]', {
      needs: 'tend',
    }),
  },
  Images: {
    'GET /api/images': get('List images', 'ImageView[]'),
    'GET /api/images/{id}': get('Get an image', 'ImageView', {
      query: z.object({ system: text('Chooses among the pulled images of a reference.') }),
    }),
    'POST /api/images/{id}/pull': post('Pull an image from a registry', 'PullOrder', 'PullState', {
      description:
        'The id is a reference. Repeat the call until the response has the image; until then it has the progress.',
    }),
    'POST /api/images/{id}': post('Name a tree as an image', 'ImageOrder', 'ImageView', {
      description: 'Only an operator can replace an image that another user named.',
    }),
    'POST /api/images/{id}/remove': post('Remove an image', undefined, 'ImageView', {
      description: 'Only an operator can remove an image that another user named.',
    }),
  },
  Members: {
    'GET /api/whoami': get('Get the name and the roles of the caller', 'WhoAmI'),
    'POST /api/renewals': post('Renew the certificate of a login', 'RenewalOrder', 'Renewed'),
    'POST /api/passes': post('Create a bearer token', 'PassOrder', 'PassMade', {
      needs: 'machine',
    }),
    'POST /api/sessions': post('Create a login code for a browser', 'Invitation', 'LoginCode', {
      needs: 'nothing',
      description: 'A remote caller has to send a bearer token in the body.',
      isBodyOptional: true,
    }),
    'POST /login': post('Exchange a login code for a session cookie', TEXT, 'Empty', {
      needs: 'public',
    }),
    'POST /logout': { summary: 'End the session of a browser', needs: 'public', status: 303 },
    'GET /api/tokens': get('List join tokens', 'TokenView[]'),
    'POST /api/tokens': post('Create a join token', 'TokenOrder', 'TokenMade', {
      description: 'The token is encrypted for `key`, a public key of the caller.',
      query: TokenQuery,
    }),
    'POST /api/tokens/{id}/revoke': post('Revoke a join token', undefined, 'TokenView'),
    'GET /api/members': get('List members', 'MemberView[]'),
    'POST /api/members/{id}/revoke': post('Revoke a member', 'RevokeOrder', 'Revoked', {
      isBodyOptional: true,
    }),
    'GET /api/deeds': get('Read the audit log, newest first', 'Deed[]', { query: DeedQuery }),
    'GET /install/{machine}': get('Download mesh as a single file', BYTES, { needs: 'public' }),
  },
  Secrets: {
    'GET /api/secrets': get('List secrets, without their values', 'SecretView[]'),
    'POST /api/secrets/{id}': post('Set a secret', 'SecretOrder', 'SecretView', {
      description: 'Send this to the root itself: other nodes do not forward it.',
    }),
    'POST /api/secrets/{id}/remove': post('Remove a secret', undefined, 'SecretView'),
  },
  Power: {
    'GET /api/machines': get('List machines with power control', 'MachineView[]'),
    'GET /api/machines/{id}': get('Get a machine', 'MachineView'),
    'POST /api/machines/{id}': post('Add or change a machine', 'MachineOrder', 'MachineView'),
    'POST /api/machines/{id}/remove': post('Remove a machine', undefined, 'MachineView'),
    'POST /api/machines/{id}/clear': post('Mark a machine as repaired', undefined, 'MachineView'),
    'POST /api/machines/{id}/boot': post('Reboot into a boot entry', 'BootOrder', 'PowerView[]'),
    'POST /api/machines/{id}/provision': post(
      'Boot an image from the network',
      'ProvisionOrder',
      'PowerView[]',
    ),
    'GET /api/power': get('List power commands', 'PowerView[]'),
    'POST /api/power': post('Switch machines on or off', 'PowerOrder', 'PowerView[]'),
    'GET /api/autoscale': get('Get the autoscaling policy and the demand', 'ScaleView'),
    'POST /api/autoscale': post('Change the autoscaling policy', 'ScaleOrder', 'ScaleView'),
  },
  Roots: {
    'GET /api/roots': get('List the roots', 'RootsView'),
    'POST /api/roots/{id}/lead': post('Let a root lead', undefined, 'RootsView'),
    'POST /api/roots/{id}/remove': post('Remove a root', undefined, 'RootsView'),
    'POST /api/confirm-restore': post(
      'Resume the tokens that a restore has suspended',
      undefined,
      'RootsView',
    ),
    'POST /api/backup': post('Back the root up', undefined, BYTES, {
      needs: 'machine',
      description:
        "Only the daemon's own user may ask, since the response has the keys of the mesh.",
    }),
  },
  'Named caches': {
    'GET /api/caches': get('List named caches', 'CacheView[]'),
    'GET /api/caches/{id}': get('Get a cache with its traffic, writers and nodes', 'CacheDetail', {
      query: z.object({
        span: Span.optional().describe('The period of the history; 1d by default.'),
      }),
    }),
    'POST /api/caches/{id}': post('Create a cache', 'CacheOrder', 'CacheChanged'),
    'POST /api/caches/{id}/set': post(
      'Change the quota or age of a cache',
      'CacheOrder',
      'CacheChanged',
    ),
    'POST /api/caches/{id}/clear': post(
      'Remove all entries, or those of a writer',
      'ClearOrder',
      'CacheChanged',
    ),
    'POST /api/caches/{id}/remove': post(
      'Remove a cache and its tokens',
      undefined,
      'CacheChanged',
    ),
    'GET /api/cache-tokens': get('List cache tokens', 'CacheTokenView[]'),
    'POST /api/cache-tokens': post(
      'Register a cache token by its digest',
      'CacheTokenOrder',
      'CacheTokenChanged',
    ),
    'POST /api/cache-tokens/{id}/revoke': post(
      'Revoke a cache token',
      undefined,
      'CacheTokenChanged',
    ),
  },
  'Nix and Guix': {
    'POST /api/nix/objects': post('Locate store paths', 'PathsQuery', 'FoundObjects', {
      needs: 'submit',
    }),
    'POST /api/nix/serve': post('Run a `nix-store --serve` session', BYTES, BYTES, {
      needs: 'submit',
      description:
        'The response is a sequence of frames: a u8 kind (1 stdout, 2 stderr), a u32 length (little-endian) and the bytes.',
    }),
    'PUT /nix/{file}': {
      summary: 'Upload a file to the binary cache',
      needs: 'submit',
      body: '*/*',
      status: 201,
    },
    ...withHead('/nix/log/{name}', get('Get the log of a Nix build', TEXT, { needs: 'read' })),
    ...withHead('/guix/log/{name}', get('Get the log of a Guix build', TEXT, { needs: 'read' })),
  },
  Internal: {
    'POST /greeting': post('Join or log in by a signed handshake', CBOR, CBOR, { needs: 'public' }),
    'GET /api/jobs/{id}/log-target': get('Locate the log of an attempt', 'LogTarget', {
      query: z.object({ attempt }),
    }),
    'GET /api/jobs/{id}/shell-target': get('Get the action of a job for a shell', 'ShellTarget', {
      query: z.object({ attempt: z.int().min(0).default(0) }),
    }),
    'GET /api/cache-stamp': get('Get a stamp that changes with invalidations', 'CacheStamp'),
    'POST /api/objects': post('Look up store objects by hash', 'ObjectsQuery', 'ObjectPlaces'),
    'POST /api/object-places': post('Report uploaded store objects', 'NewObjects', 'ObjectsTaken'),
    'POST /api/cache-sync': post('Wait for the catalog of caches', 'SyncOrder', 'Synced'),
    'POST /api/hand-over-plan': post(
      'Ask for the successors of a node',
      'PlanOrder',
      'PackedAnswer',
    ),
    'POST /api/hand-over-offer': post('Offer data to a successor', 'OfferOrder', 'PackedAnswer'),
    'POST /api/bucket-turn': post(
      'Report a bucket, and wait for outputs to save',
      'BucketTurn',
      'BucketWork',
    ),
    'POST /api/bucket-bring': post(
      'Have outputs copied to a node with a bucket',
      'BringOrder',
      'Brought',
    ),
    'POST /api/cache-report': post('Report the use of caches', 'CacheReport', 'Empty'),
    'POST /api/oidc-grants': post('Exchange an OIDC token for a grant', 'GrantOrder', 'GrantMade'),
    'POST /api/power-work': post('Report and fetch power commands', 'PowerReport', 'PowerWork'),
    'POST /api/releases': post('Fetch the secrets of an attempt', 'ReleaseOrder', 'ReleaseAnswer'),
    'POST /api/slot-reports': post('Report the jobs of slots', 'SlotReport', 'SlotsReported'),
    'POST /api/doubts': post('Invalidate results that this worker built', 'Doubt', 'Doubted'),
  },
}
