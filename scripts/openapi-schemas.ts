/** The zod schemas that the OpenAPI document names, and their JSON Schemas. */
import * as z from 'zod'
import { Totals } from '../src/node/api/status.ts'
import { Invitation } from '../src/node/api/web/access.ts'
import { DirectJob, DirectOutcome, Release as SlotRelease } from '../src/wire/api/direct-jobs.ts'
import { ReturnedJobs } from '../src/wire/jobs/direct.ts'
import { SlotReport, SlotsReported } from '../src/wire/work/slot-leases.ts'
import { HitQuery, Hits } from '../src/wire/jobs/cache-hits.ts'
import * as api from '../src/wire/api/api.ts'
import { BuildReport, ReportOrder } from '../src/wire/jobs/build-report.ts'
import * as bucket from '../src/wire/blobs/bucket.ts'
import * as handOver from '../src/wire/caches/hand-over.ts'
import * as catalog from '../src/wire/caches/cache-catalog.ts'
import * as caches from '../src/wire/caches/caches.ts'
import { Audits, JobDiff } from '../src/wire/jobs/comparisons.ts'
import { Deed } from '../src/wire/trust/audit-entries.ts'
import { GraphJson } from '../src/wire/jobs/derivation.ts'
import { BlobRefJson, DigestHex } from '../src/wire/core/digest.ts'
import { Doubt, Doubted } from '../src/wire/jobs/invalidation.ts'
import { EnvironmentJson } from '../src/wire/jobs/environment.ts'
import { PullOrder, PullState } from '../src/wire/images/image-pull.ts'
import { ImageOrder, ImageView } from '../src/wire/images/images.ts'
import { LocalBuild, LocalShare } from '../src/wire/machines/local-build.ts'
import { LogTarget } from '../src/wire/logs/log-messages.ts'
import * as machines from '../src/wire/machines/machines.ts'
import { MirrorTest, MirrorTestQuery, MirrorView } from '../src/wire/blobs/mirrors.ts'
import { RootsView } from '../src/wire/trust/roots.ts'
import { JobSlotsOrder, SlotsOrder, SlotsView } from '../src/wire/machines/slots.ts'
import * as storage from '../src/wire/blobs/storage.ts'
import * as objects from '../src/wire/jobs/store-objects.ts'
import { History, Timeline } from '../src/wire/work/timeline.ts'
import { EntryJson } from '../src/wire/core/tree.ts'
import * as members from '../src/wire/api/members.ts'
import { ReleaseAnswer, ReleaseOrder, SecretOrder, SecretView } from '../src/wire/trust/secrets.ts'

const SCHEMAS = {
  ...{ Digest: DigestHex, BlobRef: BlobRefJson, Entry: EntryJson, Environment: EnvironmentJson },
  ...{ Graph: GraphJson, Audits, JobDiff, Deed, Doubt, Doubted, History, Timeline, Totals },
  ...{ PullOrder, PullState },
  ...{ ImageOrder, ImageView, LocalBuild, LocalShare, LogTarget, Invitation, RootsView },
  ...{ MirrorTest, MirrorTestQuery, MirrorView, JobSlotsOrder, SlotsOrder, SlotsView },
  ...{ ReleaseAnswer, ReleaseOrder, SecretOrder, SecretView },
  Submission: api.Submission,
  AttemptView: api.AttemptView,
  JobView: api.JobView,
  RequestView: api.RequestView,
  BuildReport,
  ReportOrder,
  Event: api.Event,
  NodeView: api.NodeView,
  Status: api.Status,
  Why: api.Why,
  DryRun: api.DryRun,
  DrainOrder: api.DrainOrder,
  UndrainOrder: api.UndrainOrder,
  ForgetOrder: api.ForgetOrder,
  Forgotten: api.Forgotten,
  BoostOrder: api.BoostOrder,
  HoldOrder: api.HoldOrder,
  RetryOrder: api.RetryOrder,
  DrainView: api.DrainView,
  Undrained: api.Undrained,
  Top: api.Top,
  ShellTarget: api.ShellTarget,
  ShellReady: api.ShellReady,
  BlobRefs: api.BlobRefs,
  Entries: api.Entries,
  DirectJob,
  DirectOutcome,
  SlotRelease,
  ReturnedJobs,
  SlotReport,
  SlotsReported,
  HitQuery,
  Hits,
  FetchAnswer: api.FetchAnswer,
  Digests: api.Digests,
  BatchAnswer: api.BatchAnswer,
  Problem: api.Problem,
  CacheStamp: api.CacheStamp,
  MachineOrder: machines.MachineOrder,
  MachineView: machines.MachineView,
  ScaleOrder: machines.ScaleOrder,
  ScaleView: machines.ScaleView,
  PowerView: machines.PowerView,
  ProvisionOrder: machines.ProvisionOrder,
  BootOrder: machines.BootOrder,
  PowerOrder: machines.PowerOrder,
  PowerReport: machines.PowerReport,
  PowerWork: machines.PowerWork,
  Storage: storage.Storage,
  GcRequest: storage.GcRequest,
  GcReport: storage.GcReport,
  Pin: storage.Pin,
  PinRequest: storage.PinRequest,
  UnpinRequest: storage.UnpinRequest,
  ObjectsQuery: objects.ObjectsQuery,
  PathsQuery: objects.PathsQuery,
  ObjectPlaces: objects.ObjectPlaces,
  NewObjects: objects.NewObjects,
  ObjectsTaken: objects.ObjectsTaken,
  FoundObjects: objects.FoundObjects,
  TokenOrder: members.TokenOrder,
  TokenView: members.TokenView,
  TokenMade: members.TokenMade,
  MemberView: members.MemberView,
  RevokeOrder: members.RevokeOrder,
  Revoked: members.Revoked,
  WhoAmI: members.WhoAmI,
  RenewalOrder: members.RenewalOrder,
  Renewed: members.Renewed,
  PassOrder: members.PassOrder,
  PassMade: members.PassMade,
  CacheOrder: caches.CacheOrder,
  ClearOrder: caches.ClearOrder,
  CacheView: caches.CacheView,
  CacheDetail: caches.CacheDetail,
  CacheChanged: caches.CacheChanged,
  CacheTokenOrder: caches.CacheTokenOrder,
  CacheTokenView: caches.CacheTokenView,
  CacheTokenChanged: caches.CacheTokenChanged,
  SyncOrder: catalog.SyncOrder,
  Synced: catalog.Synced,
  CacheReport: catalog.CacheReport,
  BucketState: bucket.BucketState,
  BucketTurn: bucket.BucketTurn,
  BucketWork: bucket.BucketWork,
  BringOrder: bucket.BringOrder,
  Brought: bucket.Brought,
  CheckOrder: handOver.CheckOrder,
  CheckProgress: handOver.CheckProgress,
  NodeCheck: handOver.NodeCheck,
  PlanOrder: handOver.PlanOrder,
  OfferOrder: handOver.OfferOrder,
  PackedAnswer: handOver.PackedAnswer,
  GrantOrder: catalog.GrantOrder,
  GrantMade: catalog.GrantMade,
  // No code parses these responses.
  Empty: z.object({}),
  LoginCode: z.object({ code: z.string(), http: z.string(), isProxied: z.boolean() }),
}

export const schemaUri = (name: string): string => `#/components/schemas/${name}`

/**
 * The schemas describe what a parser accepts: a field with a default is optional, and an object may have further fields.
 * That is also what a client has to expect from nodes of other versions.
 */
const OPTIONS = {
  io: 'input',
  unrepresentable: 'any',
  override({ zodSchema, jsonSchema, path }) {
    if (zodSchema === DigestHex)
      Object.assign(jsonSchema, { type: 'string', pattern: '^[0-9a-f]{64}$' })
    else if (zodSchema instanceof z.ZodCustom)
      throw new Error(`the custom schema at ${path.join('.')} has no JSON Schema`)
  },
} as const satisfies z.core.ToJSONSchemaParams

type JsonSchema = z.core.JSONSchema.BaseSchema

/** The OpenAPI document sets the dialect and the base URI of its schemas. */
const embedded = ({ $schema: _dialect, $id: _uri, ...schema }: JsonSchema): JsonSchema => schema

export const jsonSchemaOf = (schema: z.ZodType): JsonSchema =>
  embedded(z.toJSONSchema(schema, OPTIONS))

export function namedSchemas(): Record<string, JsonSchema> {
  const registry = z.registry<{ id: string }>()
  for (const [id, schema] of Object.entries(SCHEMAS)) registry.add(schema, { id })
  const { schemas } = z.toJSONSchema(registry, { ...OPTIONS, uri: schemaUri })
  return Object.fromEntries(
    Object.keys(SCHEMAS)
      .toSorted()
      .map((name) => [name, embedded(schemas[name] ?? {})]),
  )
}
