/**
 * The route table of the coordinator's API: for each query and command its path, required permission, audit log name
 * and handler. A path that is not here does not exist.
 */
import type { Clock } from '../../../base/clock.ts'
import { checkGraph } from '../../../scheduler/state/check-request.ts'
import type { Request } from '../../../scheduler/state/model.ts'
import { memberOf } from '../../../scheduler/state/crowding.ts'
import { jobView, outputsOf, requestView, totals } from '../../../scheduler/explain/views.ts'
import {
  type CacheStamp,
  Submission,
  type JobView,
  type RequestView,
} from '../../../wire/api/api.ts'
import { sha256 } from '../../../wire/core/digest.ts'
import type { ActionCache } from '../../../store/results/action-cache.ts'
import { MeshError } from '../../../base/errors.ts'
import { parseStorePath } from '../../../nix/store-path.ts'
import { BringOrder, BucketTurn } from '../../../wire/blobs/bucket.ts'
import type { CopiesState } from '../../../wire/blobs/copies.ts'
import type { BucketFeed } from '../blobs/bucket-feed.ts'
import type { BuiltObjects } from '../blobs/built-objects.ts'
import type { UploadedObjects } from '../blobs/uploaded-objects.ts'
import { ReportOrder, type BuildReport } from '../../../wire/jobs/build-report.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { DeedQuery } from '../../../wire/trust/audit-entries.ts'
import { Doubt, type Doubted } from '../../../wire/jobs/invalidation.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import { NewObjects, ObjectsQuery, type ObjectPlaces } from '../../../wire/jobs/store-objects.ts'
import type { MachineBook } from '../../power/machine-book.ts'
import type { AuditLog } from '../../trust/audit-log.ts'
import type { LogTickets } from '../../trust/log-tickets.ts'
import { may } from '../../../wire/trust/roles.ts'
import type { SecretStore } from '../../trust/secret-store.ts'
import type { CachesApi } from '../caches/caches-api.ts'
import type { RootsApi } from '../fleet/roots.ts'
import type { ApiRules, Rule } from './api-rules.ts'
import { auditsView, jobDiff } from '../queries/comparison-views.ts'
import { dryRun, mayBeHopeless, NO_OUTLOOK, outlookOf, programsIn } from '../queries/dry-run.ts'
import type { Departures } from '../fleet/departures.ts'
import { forgetNodes } from '../fleet/forget-nodes.ts'
import type { ImageApi } from '../fleet/image-api.ts'
import type { ImagePulls } from '../pulls/image-pulls.ts'
import type { PowerApi, PowerApiDeps } from '../fleet/power-api.ts'
import { OPERATOR_VERBS, type OperatorApi, type OperatorVerb } from './operator-api.ts'
import { listJobs, listRequests, type Lists } from '../queries/lists.ts'
import { logTarget } from '../queries/log-target.ts'
import type { MembersApi } from '../fleet/members-api.ts'
import type { NameResolver } from '../queries/name-resolver.ts'
import type { Driver } from '../driver/driver.ts'
import type { SecretsApi } from './secrets-api.ts'
import { shellTarget } from '../queries/shell-target.ts'
import type { SlotsApi } from './slots-api.ts'
import type { Survey } from '../children/survey.ts'
import type { TopApi } from './top-api.ts'
import { bodyOf, byOf, type UserCall } from '../calls/user-call.ts'
import { earlyReportsTaken, takeSlotReport, type OnWork } from './direct-api.ts'
import { ReturnedJobs } from '../../../wire/jobs/direct.ts'
import { graphOf } from '../../../scheduler/state/make-request.ts'

export interface CoordinatorApiDeps extends Pick<
  PowerApiDeps,
  'checkPower' | 'partFrom' | 'saveOutputs' | 'tellPower'
> {
  readonly driver: Driver
  readonly actions: ActionCache
  readonly self: () => PeerRecord
  /** For what only nodes further below can say. */
  readonly survey: Survey
  readonly images: ImageApi
  readonly copies: () => CopiesState
  readonly bucket: Pick<BucketFeed, 'turn' | 'bring' | 'currentSummary'>
  readonly departures: Pick<Departures, 'plan' | 'offer' | 'check'>
  readonly pulls: Pick<ImagePulls, 'answer'>
  readonly objects: Pick<BuiltObjects, 'find'>
  readonly uploads: Pick<UploadedObjects, 'take'>
  readonly members: MembersApi
  /** At the root alone. */
  readonly secrets: SecretStore | undefined
  /** Called when a secret was set or removed. */
  readonly onTags: () => void
  readonly machines: MachineBook | undefined
  /** Throws MESH0120 at a node that is not the root. */
  readonly caches: () => CachesApi
  readonly roots: RootsApi
  readonly clock: Clock
  /** The client of a request will not take its outputs, and may be gone soon. */
  readonly onLeft: (request: Request) => void
  readonly onWork?: OnWork
  readonly audit: AuditLog
  readonly tickets: LogTickets
  /** Clients may read logs and outputs of each other. */
  readonly openLogs: () => boolean
  /** Ends with the node. */
  readonly signal: AbortSignal
}

/** Dependencies of the route handlers. */
export interface RouteParts extends CoordinatorApiDeps {
  readonly names: NameResolver
  readonly rules: ApiRules
  readonly operator: OperatorApi
  readonly slots: SlotsApi
  readonly top: TopApi
  readonly secretsApi: SecretsApi
  readonly power: PowerApi
}

interface RouteCall {
  readonly call: UserCall
  /** In the place of ID in the path; empty where the path has none. */
  readonly id: string
  readonly query: URLSearchParams
}

export interface Route {
  /** Method and path below `/api/`. */
  readonly name: string
  readonly needs: Rule
  /** The name of the order in the audit log; absent for what is not in it. */
  readonly deed?: string
  /** The body is in no log. */
  readonly isSecret?: true
  /** Absent for what is not answered in one piece. */
  readonly answer?: (parts: RouteParts, asked: RouteCall) => unknown
}

const listsOf = ({ driver, names, self }: RouteParts): Lists => ({
  scheduler: driver.scheduler,
  find: names,
  ownerName: self().name,
  moment: driver.moment(),
})

const viewOf = ({ driver, self }: RouteParts, request: Request): RequestView =>
  requestView(driver.scheduler, request, self().name, driver.moment())

/** What users say of requests and jobs. */
const operatorRoutes = OPERATOR_VERBS.flatMap((verb: OperatorVerb): Route[] => [
  {
    name: `POST requests/ID/${verb}`,
    needs: 'steer',
    deed: verb,
    answer: ({ operator }, { id, call }) => operator.ofRequest(id, verb, call),
  },
  {
    name: `POST jobs/ID/${verb}`,
    needs: 'steer',
    deed: verb,
    answer: ({ operator }, { id, call }) => operator.ofJob(id, verb, call),
  },
])

const ROUTES: readonly Route[] = [
  {
    name: 'GET whoami',
    needs: 'nothing',
    answer: ({ members }, { call }) => members.whoami(call.principal),
  },
  {
    name: 'GET totals',
    needs: 'look',
    async answer({ driver, self, machines, roots, bucket, copies }) {
      const { name, peerId } = self()
      const isRecovering = driver.moment().nowMs < driver.scheduler.recoveringUntilMs
      const brokenMachines = machines?.machines.filter(({ broken }) => broken !== null).length
      return {
        ...totals(driver.scheduler),
        root: { name, peerId },
        isRecovering,
        brokenMachines,
        copies: copies(),
        problems: roots.view().problems,
        bucket: await bucket.currentSummary(),
      }
    },
  },
  { name: 'GET top', needs: 'look', answer: ({ top }) => top.view() },
  {
    name: 'GET timeline',
    needs: 'look',
    answer: ({ driver }, { query }) =>
      driver.timeline.view(query.get('after') ?? '', driver.moment()),
  },
  {
    name: 'GET history',
    needs: 'look',
    answer: ({ driver }, { query }) => driver.history.view(query.get('minutes')),
  },

  // Nodes.
  {
    name: 'GET nodes',
    needs: 'look',
    answer: ({ survey, signal }) => survey.nodes({ depth: 0, signal }),
  },
  { name: 'GET drains', needs: 'look', answer: ({ operator }) => operator.drains() },
  {
    name: 'POST nodes/drain',
    needs: 'drain',
    deed: 'drain',
    answer: ({ operator }, { call }) => operator.drain(call),
  },
  {
    name: 'POST nodes/undrain',
    needs: 'drain',
    deed: 'undrain',
    answer: ({ operator }, { call }) => operator.undrain(call),
  },
  {
    name: 'POST nodes/forget',
    needs: 'drain',
    deed: 'forget',
    answer: ({ driver, members }, { call }) => forgetNodes(driver, members, call),
  },
  {
    name: 'POST nodes/check',
    needs: 'drain',
    answer: ({ departures }, { call }) => departures.check(call),
  },
  { name: 'GET slots', needs: 'look', answer: ({ slots }) => slots.view() },
  {
    name: 'POST nodes/slots',
    needs: 'slots',
    deed: 'slots',
    answer: ({ slots }, { call }) => slots.ofNodes(call),
  },

  // Requests.
  {
    name: 'POST dry-run',
    needs: 'submit',
    async answer({ driver, actions }, { call }) {
      const { graph } = parseWith(Submission, bodyOf(call), 'submission')
      checkGraph(graph)
      await driver.learnPrograms(programsIn(graph))
      return dryRun(driver.scheduler, graph, actions)
    },
  },
  {
    name: 'GET requests',
    needs: 'look',
    answer: (parts, { query, call }) =>
      listRequests(listsOf(parts), query).map((view) => parts.rules.seen(view, call.principal)),
  },
  {
    name: 'GET requests/ID',
    needs: 'look',
    answer(parts, { id, query, call }) {
      const request = parts.names.request(id)
      const view = viewOf(parts, request)
      if (query.get('outputs') !== '1') return parts.rules.seen(view, call.principal)
      parts.rules.checkRead(request.wire.id, call.principal)
      return { ...view, outputs: outputsOf(request) }
    },
  },
  {
    name: 'GET requests/ID/outlook',
    needs: 'read',
    answer({ driver: { scheduler }, names, actions }, { id, query }) {
      const request = names.request(id)
      const isWanted = query.get('if') !== 'hopeless' || mayBeHopeless(scheduler, request)
      return isWanted ? outlookOf(scheduler, request, actions) : NO_OUTLOOK
    },
  },
  {
    name: 'GET requests/ID/graph',
    needs: 'read',
    answer({ names }, { id, query }) {
      const request = names.request(id)
      const { wire, steps } = request
      const name = query.get('derivation')
      if (name === null) return graphOf(request)
      const step = steps.get(name)
      if (step === undefined)
        throw new MeshError('MESH0601', `request ${wire.id} has no derivation "${name}"`)
      return { ...wire.graph, derivations: [step.derivation], wanted: [name] }
    },
  },
  { name: 'GET requests/ID/events', needs: 'read' },
  {
    name: 'GET requests/ID/report',
    needs: 'read',
    answer({ names }, { id }): BuildReport {
      const { wire, inParts } = names.request(id)
      if (inParts?.report !== undefined) return inParts.report
      throw new MeshError('MESH0601', `request ${wire.id} has no report`)
    },
  },
  {
    name: 'POST requests/ID/report',
    needs: 'steer',
    async answer(parts, { id, call }) {
      const request = parts.names.request(id)
      const order = parseWith(ReportOrder, bodyOf(call), 'report')
      if (request.inParts === undefined)
        throw new MeshError('MESH0604', `request ${request.wire.id} was not submitted in parts`)
      if (order.isLast) await earlyReportsTaken(parts.driver, request)
      parts.driver.apply({ type: 'report', request: request.wire.id, ...order })
      if (order.isLast) await parts.driver.synced()
      return parts.rules.seen(viewOf(parts, request), call.principal)
    },
  },
  {
    name: 'POST requests/ID/return',
    needs: 'steer',
    async answer({ names, driver }, { id, call }) {
      const request = names.request(id).wire.id
      const jobs = parseWith(ReturnedJobs, bodyOf(call), 'returned jobs')
      await driver.applyDurably({ type: 'returned', request, ...jobs })
      return {}
    },
  },
  {
    name: 'POST slot-reports',
    needs: 'build',
    answer: ({ driver, self, onWork }, { call }) =>
      takeSlotReport(driver, call, { selfId: self().peerId, onWork }),
  },
  {
    name: 'POST requests/ID/leave',
    needs: 'steer',
    async answer(parts, { id }) {
      const request = parts.names.request(id)
      await parts.driver.applyDurably({ type: 'left', request: request.wire.id })
      parts.onLeft(request)
      return viewOf(parts, request)
    },
  },
  {
    name: 'POST requests/ID/lost',
    needs: 'steer',
    async answer(parts, { id, query }) {
      const request = parts.names.request(id)
      const derivation = query.get('derivation') ?? ''
      await parts.driver.applyDurably({ type: 'lost', request: request.wire.id, derivation })
      return viewOf(parts, request)
    },
  },

  // Jobs.
  {
    name: 'GET jobs',
    needs: 'look',
    answer: (parts, { query, call }) =>
      listJobs(listsOf(parts), query).map((view) => parts.rules.seenJob(view, call.principal)),
  },
  {
    name: 'GET jobs/ID',
    needs: 'look',
    answer({ driver, names, rules }, { id, call }): JobView {
      return rules.seenJob(
        jobView(driver.scheduler, names.step(id), driver.moment()),
        call.principal,
      )
    },
  },
  {
    name: 'GET jobs/ID/why',
    needs: 'look',
    answer: ({ survey, names, signal }, { id, query }) =>
      survey.why(names.step(id), query.get('node') ?? undefined, { depth: 0, signal }),
  },
  {
    name: 'GET jobs/ID/diff',
    needs: 'read',
    answer({ driver, names, rules }, { id, call }) {
      const diff = jobDiff(driver.scheduler, names, id)
      rules.checkRead(diff.request, call.principal)
      return diff
    },
  },
  {
    name: 'GET jobs/ID/shell-target',
    needs: 'read',
    answer: ({ names }, { id, query }) =>
      shellTarget(names.step(id), Number(query.get('attempt') ?? 0)),
  },
  {
    name: 'GET jobs/ID/log-target',
    needs: 'read',
    answer: ({ names, tickets }, { id, query, call }) =>
      logTarget(names.step(id), query.get('attempt') ?? '0', (attempt) =>
        tickets.mint(attempt, memberOf(call.principal.user)),
      ),
  },
  {
    name: 'POST jobs/ID/slots',
    needs: 'steer',
    deed: 'slots',
    answer: ({ slots }, { id, call }) => slots.ofJob(id, call),
  },
  ...operatorRoutes,
  {
    name: 'GET audits',
    needs: 'look',
    answer: ({ driver }) => auditsView(driver.scheduler, driver.moment()),
  },

  // Objects of Nix and Guix.
  {
    name: 'GET cache-stamp',
    needs: 'look',
    answer: ({ driver, actions, self, secrets }): CacheStamp => ({
      stamp: driver.scheduler.freshness.stamp,
      hosts: driver.scheduler.freshness.hosts,
      invalidations:
        secrets === undefined ? null : sha256(`${self().peerId} ${actions.invalidations}`),
    }),
  },
  {
    name: 'POST objects',
    needs: 'look',
    answer({ objects, rules }, { call }): Promise<ObjectPlaces> {
      const { hashes } = parseWith(ObjectsQuery, bodyOf(call), 'question for store objects')
      return objects.find(hashes, (user) => rules.mayRead(call.principal, user))
    },
  },
  {
    name: 'POST object-places',
    needs: 'submit',
    answer({ uploads }, { call }) {
      const told = parseWith(NewObjects, bodyOf(call), 'new store objects')
      const wrong = told.objects.find(({ path }) => parseStorePath(path) === undefined)
      if (wrong !== undefined) throw new MeshError('MESH0210', `${wrong.path} is in no store`)
      return uploads.take(told, byOf(call))
    },
  },

  // Images. To change what a name means may need more: see ImageApi.
  { name: 'GET images', needs: 'look', answer: ({ images }, { call }) => images.list(call) },
  {
    name: 'GET images/ID',
    needs: 'look',
    answer: ({ images }, { id, query, call: { principal } }) =>
      images.find(id, { principal, system: query.get('system') ?? undefined }),
  },
  // Clients repeat this call, so the audit log gets a line only when an image was pulled.
  {
    name: 'POST images/ID/pull',
    needs: 'submit',
    answer: ({ pulls }, { id, call }) => pulls.answer(id, call),
  },
  {
    name: 'POST images/ID',
    needs: 'nameImages',
    deed: 'image put',
    answer: ({ images }, { id, call }) => images.put(id, call),
  },
  {
    name: 'POST images/ID/remove',
    needs: 'nameImages',
    deed: 'image rm',
    answer: ({ images }, { id, call }) => images.remove(id, call),
  },

  // Members.
  { name: 'GET tokens', needs: 'members', answer: ({ members }) => members.tokens() },
  {
    name: 'POST tokens',
    needs: 'members',
    deed: 'token create',
    answer: ({ members }, { call }) => members.createToken(call),
  },
  {
    name: 'POST tokens/ID/revoke',
    needs: 'members',
    deed: 'token revoke',
    answer: ({ members }, { id, call }) => members.revokeToken(id, call),
  },
  {
    name: 'POST renewals',
    needs: 'submit',
    deed: 'login renew',
    isSecret: true,
    answer: ({ members }, { call }) => members.renew(call),
  },
  { name: 'GET members', needs: 'members', answer: ({ members }) => members.members() },
  {
    name: 'POST members/ID/revoke',
    needs: 'members',
    deed: 'revoke',
    answer: ({ members, driver }, { id, call }) => members.revoke(id, call, driver),
  },
  {
    name: 'GET deeds',
    needs: 'audit',
    answer: ({ audit }, { query }) =>
      audit.read(parseWith(DeedQuery, Object.fromEntries(query), 'question for the audit log')),
  },

  // Secrets.
  { name: 'GET secrets', needs: 'look', answer: ({ secretsApi }) => secretsApi.list() },
  {
    name: 'POST secrets/ID',
    needs: 'secrets',
    deed: 'secret set',
    isSecret: true,
    answer: ({ secretsApi }, { id, call }) => secretsApi.set(id, call),
  },
  {
    name: 'POST secrets/ID/remove',
    needs: 'secrets',
    deed: 'secret rm',
    answer: ({ secretsApi }, { id }) => secretsApi.remove(id),
  },

  // Several roots.
  {
    name: 'GET roots',
    needs: 'look',
    answer: ({ roots }, { call }) => ({
      ...roots.view(),
      ...(may(call.principal.roles, 'manageRoots') && { settings: roots.settings() }),
    }),
  },
  {
    name: 'POST confirm-restore',
    needs: 'manageRoots',
    deed: 'root confirm-restore',
    answer: ({ roots }) => roots.confirmRestore(),
  },
  {
    name: 'POST roots/ID/lead',
    needs: 'manageRoots',
    deed: 'root move',
    answer: ({ roots }, { id }) => roots.move(id),
  },
  {
    name: 'POST roots/ID/remove',
    needs: 'manageRoots',
    deed: 'root rm',
    answer: ({ roots }, { id }) => roots.remove(id),
  },

  // Named caches.
  { name: 'GET caches', needs: 'look', answer: ({ caches }) => caches().list() },
  {
    name: 'GET caches/ID',
    needs: 'look',
    answer: ({ caches }, { id, query }) => caches().show(id, query),
  },
  {
    name: 'POST caches/ID',
    needs: 'writeCaches',
    deed: 'cache create',
    answer: ({ caches }, { id, call }) => caches().create(id, call),
  },
  {
    name: 'POST caches/ID/set',
    needs: 'writeCaches',
    deed: 'cache set',
    answer: ({ caches }, { id, call }) => caches().set(id, call),
  },
  {
    name: 'POST caches/ID/clear',
    needs: 'writeCaches',
    deed: 'cache clear',
    answer: ({ caches }, { id, call }) => caches().clear(id, call),
  },
  {
    name: 'POST caches/ID/remove',
    needs: 'writeCaches',
    deed: 'cache rm',
    answer: ({ caches }, { id }) => caches().remove(id),
  },
  {
    name: 'GET cache-tokens',
    needs: 'readCaches',
    answer: ({ caches }, { call }) => caches().tokens.list(call.principal),
  },
  {
    name: 'POST cache-tokens',
    needs: 'readCaches',
    deed: 'token pass',
    answer: ({ caches }, { call }) => caches().tokens.create(call),
  },
  {
    name: 'POST cache-tokens/ID/revoke',
    needs: 'readCaches',
    deed: 'token revoke',
    answer: ({ caches }, { id, call }) => caches().tokens.revoke(id, call),
  },

  // Machines that can be switched.
  { name: 'GET machines', needs: 'look', answer: ({ power }) => power.machines() },
  {
    name: 'POST machines/ID',
    needs: 'machines',
    deed: 'machine add',
    answer: ({ power }, { id, call }) => power.put(id, call),
  },
  {
    name: 'GET machines/ID',
    needs: 'look',
    answer: ({ power }, { id }) => power.machine(id),
  },
  {
    name: 'POST machines/ID/remove',
    needs: 'machines',
    deed: 'machine rm',
    answer: ({ power }, { id }) => power.remove(id),
  },
  {
    name: 'POST machines/ID/boot',
    needs: 'machines',
    deed: 'machine boot',
    answer: ({ power }, { id, call }) => power.boot(id, call),
  },
  {
    name: 'POST machines/ID/provision',
    needs: 'machines',
    deed: 'machine provision',
    answer: ({ power }, { id, call }) => power.provision(id, call),
  },
  {
    name: 'POST machines/ID/clear',
    needs: 'machines',
    deed: 'machine clear',
    answer: ({ power }, { id }) => power.clear(id),
  },
  { name: 'GET autoscale', needs: 'look', answer: ({ power }) => power.scale() },
  {
    name: 'POST autoscale',
    needs: 'machines',
    deed: 'autoscale',
    answer: ({ power }, { call }) => power.setScale(call),
  },
  { name: 'GET power', needs: 'look', answer: ({ power }) => power.commands() },
  {
    name: 'POST power',
    needs: 'machines',
    deed: 'power',
    answer: ({ power }, { call }) => power.order(call),
  },

  // Orders of nodes.
  {
    name: 'POST hand-over-plan',
    needs: 'find',
    answer: ({ departures }, { call }) => departures.plan(call),
  },
  {
    name: 'POST hand-over-offer',
    needs: 'writeBlobs',
    answer: ({ departures }, { call }) => departures.offer(call),
  },
  {
    name: 'POST bucket-turn',
    needs: 'holdCaches',
    answer: ({ bucket }, { call }) =>
      bucket.turn(parseWith(BucketTurn, bodyOf(call), 'report of a bucket'), call.principal.user),
  },
  {
    name: 'POST bucket-bring',
    needs: 'holdCaches',
    answer: ({ bucket }, { call }) =>
      bucket.bring(parseWith(BringOrder, bodyOf(call), 'outputs to copy'), call.principal.user),
  },
  { name: 'POST cache-sync', needs: 'look', answer: ({ caches }, { call }) => caches().sync(call) },
  {
    name: 'POST cache-report',
    needs: 'look',
    answer: ({ caches }, { call }) => caches().report(call),
  },
  {
    name: 'POST oidc-grants',
    needs: 'look',
    answer: ({ caches }, { call }) => caches().grant(call),
  },
  {
    name: 'POST power-work',
    needs: 'power',
    answer: ({ power }, { call }) => power.work(call),
  },
  {
    name: 'POST releases',
    needs: 'build',
    answer: ({ secretsApi }, { call }) => secretsApi.release(call),
  },
  {
    name: 'POST doubts',
    needs: 'build',
    async answer({ actions }, { call }): Promise<Doubted> {
      const doubt = parseWith(Doubt, bodyOf(call), 'doubt')
      // A worker takes back only results that it built itself.
      return { forgotten: await actions.withdraw(call.principal.user, doubt) }
    },
  },
]

export const API_ROUTES: ReadonlyMap<string, Route> = new Map(
  ROUTES.map((route) => [route.name, route]),
)
