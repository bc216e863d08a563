/** The JSON Schemas of the OpenAPI document, and their names. */
import * as z from 'zod'
import { CoordinatorTotals } from '../src/wire/api/totals.ts'
import {
  DirectJob,
  DirectJobEvent,
  DirectJobOutcome,
  ReleaseSlotsRequest,
} from '../src/wire/api/direct-jobs.ts'
import { ReturnDirectJobsRequest } from '../src/wire/jobs/direct.ts'
import { SlotReport, SlotReportResponse } from '../src/wire/work/slot-leases.ts'
import { CacheLookupRequest, CacheLookupResponse } from '../src/wire/jobs/cache-hits.ts'
import * as api from '../src/wire/api/api.ts'
import { ActionMisses } from '../src/wire/api/misses.ts'
import { BuildDescription, BuildUpdate, TokenBuildUpdate } from '../src/wire/jobs/build-details.ts'
import { BuildReport, BuildReportRequest } from '../src/wire/jobs/build-report.ts'
import * as bucket from '../src/wire/blobs/bucket.ts'
import * as handOver from '../src/wire/caches/hand-over.ts'
import * as logins from '../src/wire/api/logins.ts'
import * as catalog from '../src/wire/caches/cache-catalog.ts'
import * as caches from '../src/wire/caches/caches.ts'
import { Audits, JobDiff } from '../src/wire/jobs/comparisons.ts'
import { AuditEntry } from '../src/wire/trust/audit-entries.ts'
import { GraphJson } from '../src/wire/jobs/derivation.ts'
import { BlobRefJson, DigestHex } from '../src/wire/core/digest.ts'
import { Invalidation, InvalidationResponse } from '../src/wire/jobs/invalidation.ts'
import { EnvironmentJson } from '../src/wire/jobs/environment.ts'
import { ImagePullRequest, PullState } from '../src/wire/images/image-pull.ts'
import { PutImageRequest, ImageView } from '../src/wire/images/images.ts'
import { LocalBuild, LocalBuildCpuGrant } from '../src/wire/machines/local-build.ts'
import { LogLocation } from '../src/wire/logs/log-messages.ts'
import * as machines from '../src/wire/machines/machines.ts'
import { MirrorTest, MirrorTestQuery, MirrorView } from '../src/wire/blobs/mirrors.ts'
import { RootsView } from '../src/wire/trust/roots.ts'
import {
  JobCpuOverrideRequest,
  NodeCpuOverrideRequest,
  CpuOverridesView,
} from '../src/wire/machines/cpu-overrides.ts'
import * as storage from '../src/wire/blobs/storage.ts'
import * as objects from '../src/wire/jobs/nix-object-messages.ts'
import { UtilizationHistory, Timeline } from '../src/wire/work/timeline.ts'
import { EntryJson } from '../src/wire/core/tree.ts'
import * as members from '../src/wire/api/members.ts'
import {
  FetchSecretsResponse,
  FetchSecretsRequest,
  PutSecretRequest,
  SecretView,
} from '../src/wire/trust/secrets.ts'
import { BuildTargets, TargetDetail } from '../src/wire/jobs/build-events.ts'
import { Detour } from '../src/wire/blobs/detour.ts'
import {
  BlobAccess,
  BlobAccessRequest,
  NodeAccess,
  WorkerAccess,
  WorkerAccessRequest,
} from '../src/wire/api/node-access.ts'

/** Generated clients depend on these names. A schema that is not listed is named after its route. */
const NAMES = {
  Digest: DigestHex,
  BlobRef: BlobRefJson,
  Entry: EntryJson,
  Environment: EnvironmentJson,
  Graph: GraphJson,
  Audits,
  JobDiff,
  Deed: AuditEntry,
  Detour,
  Doubt: Invalidation,
  Doubted: InvalidationResponse,
  History: UtilizationHistory,
  Timeline,
  Totals: CoordinatorTotals,
  PullOrder: ImagePullRequest,
  PullState,
  ImageOrder: PutImageRequest,
  ImageView,
  LocalBuild,
  LocalShare: LocalBuildCpuGrant,
  LogTarget: LogLocation,
  Invitation: logins.BrowserLoginRequest,
  RootsView,
  MirrorTest,
  MirrorTestQuery,
  MirrorView,
  JobSlotsOrder: JobCpuOverrideRequest,
  SlotsOrder: NodeCpuOverrideRequest,
  SlotsView: CpuOverridesView,
  ReleaseAnswer: FetchSecretsResponse,
  ReleaseOrder: FetchSecretsRequest,
  SecretOrder: PutSecretRequest,
  SecretView,
  Submission: api.Submission,
  AttemptView: api.AttemptView,
  JobView: api.JobView,
  RequestResults: api.RequestResults,
  RequestView: api.RequestView,
  BuildReport,
  BuildUpdate,
  ActionMisses,
  BuildDescription,
  TokenBuildUpdate,
  BuildTargets,
  TargetDetail,
  ReportOrder: BuildReportRequest,
  Event: api.Event,
  NodeView: api.NodeView,
  Status: api.Status,
  Why: api.JobWaitExplanation,
  DryRun: api.DryRun,
  DrainOrder: api.DrainRequest,
  UndrainOrder: api.UndrainRequest,
  ForgetOrder: api.ForgetNodeRequest,
  Forgotten: api.ForgetNodeResponse,
  BoostOrder: api.BoostRequest,
  HoldOrder: api.HoldRequest,
  RetryOrder: api.RetryRequest,
  DrainView: api.DrainView,
  Undrained: api.UndrainResponse,
  Top: api.TopSnapshot,
  ShellTarget: api.SandboxShellTarget,
  ShellReady: api.SandboxShellLaunch,
  BlobRefs: api.BlobRefs,
  Entries: api.Entries,
  DirectJob,
  DirectEvent: DirectJobEvent,
  DirectOutcome: DirectJobOutcome,
  SlotRelease: ReleaseSlotsRequest,
  BlobAccess,
  BlobAccessRequest,
  NodeAccess,
  WorkerAccess,
  WorkerAccessRequest,
  ReturnedJobs: ReturnDirectJobsRequest,
  SlotReport,
  SlotsReported: SlotReportResponse,
  HitQuery: CacheLookupRequest,
  Hits: CacheLookupResponse,
  FetchAnswer: api.FetchBlobsResponse,
  Digests: api.Digests,
  BatchAnswer: api.BatchUploadResponse,
  Problem: api.Problem,
  CacheStamp: api.CacheValidityStamp,
  MachineOrder: machines.PutMachineRequest,
  MachineView: machines.MachineView,
  ScaleOrder: machines.AutoscaleRequest,
  ScaleView: machines.AutoscaleView,
  PowerView: machines.PowerView,
  ProvisionOrder: machines.ProvisionRequest,
  BootOrder: machines.BootRequest,
  PowerOrder: machines.PowerRequest,
  PowerReport: machines.PowerReport,
  PowerWork: machines.PowerPollResponse,
  Storage: storage.Storage,
  GcRequest: storage.GcRequest,
  GcReport: storage.GcReport,
  Pin: storage.Pin,
  PinRequest: storage.PinRequest,
  UnpinRequest: storage.UnpinRequest,
  ObjectsQuery: objects.NixHashQuery,
  PathsQuery: objects.NixPathQuery,
  ObjectPlaces: objects.ObjectLocations,
  NewObjects: objects.RegisterNixObjectsRequest,
  ObjectsTaken: objects.RegisterNixObjectsResponse,
  FoundObjects: objects.NixPathQueryResponse,
  TokenOrder: members.CreateTokenRequest,
  TokenView: members.TokenView,
  TokenMade: members.CreateTokenResponse,
  MemberView: members.MemberView,
  RevokeOrder: members.RevokeRequest,
  Revoked: members.RevokeResponse,
  WhoAmI: members.WhoAmI,
  RenewalOrder: members.RenewCertificateRequest,
  Renewed: members.RenewCertificateResponse,
  PassOrder: members.CreateBearerTokenRequest,
  PassMade: members.CreateBearerTokenResponse,
  CacheOrder: caches.CacheSettingsRequest,
  ClearOrder: caches.ClearCacheRequest,
  CacheView: caches.CacheView,
  CacheDetail: caches.CacheDetail,
  CacheChanged: caches.CacheChangeResponse,
  CacheTokenOrder: caches.CreateCacheTokenRequest,
  CacheTokenView: caches.CacheTokenView,
  CacheTokenChanged: caches.CacheTokenResponse,
  SyncOrder: catalog.CatalogSyncRequest,
  Synced: catalog.CatalogSyncResponse,
  CacheReport: catalog.CacheReport,
  BucketState: bucket.BucketState,
  BucketTurn: bucket.BucketPollRequest,
  BucketWork: bucket.BucketPollResponse,
  BringOrder: bucket.CopyToNodeRequest,
  Brought: bucket.CopyToNodeResponse,
  CheckOrder: handOver.RemovalCheckRequest,
  CheckProgress: handOver.RemovalCheckProgress,
  NodeCheck: handOver.NodeRemovalCheck,
  PlanOrder: handOver.HandOverPlanRequest,
  OfferOrder: handOver.HandOverOfferRequest,
  PackedAnswer: handOver.EncodedHandOverResponse,
  LoginProviders: logins.LoginProviders,
  LoginStartRequest: logins.LoginStartRequest,
  LoginStartResponse: logins.LoginStartResponse,
  LoginRequest: logins.LoginRequest,
  LoginResponse: logins.LoginResponse,
  GrantOrder: catalog.OidcGrantRequest,
  GrantMade: catalog.OidcGrantResponse,
  Empty: api.Empty,
  LoginCode: logins.LoginCode,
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

export class SchemaRegistry {
  readonly #names = new Map<z.core.$ZodType, string>(
    Object.entries(NAMES).map(([name, schema]) => [schema, name]),
  )

  /** Returns a reference to the schema, or to the elements of a plain array. */
  referenceTo(schema: z.core.$ZodType, fallbackName: string): JsonSchema {
    const name = this.#names.get(schema)
    if (name !== undefined) return { $ref: schemaUri(name) }
    if (schema instanceof z.ZodArray && schema.def.checks === undefined)
      return { type: 'array', items: this.referenceTo(schema.element, fallbackName) }
    this.#names.set(schema, fallbackName)
    return { $ref: schemaUri(fallbackName) }
  }

  components(): Record<string, JsonSchema> {
    const registry = z.registry<{ id: string }>()
    for (const [schema, id] of this.#names) registry.add(schema, { id })
    const { schemas } = z.toJSONSchema(registry, { ...OPTIONS, uri: schemaUri })
    return Object.fromEntries(
      [...this.#names.values()].toSorted().map((name) => [name, embedded(schemas[name] ?? {})]),
    )
  }
}
