/** Constructs the scheduler's components in dependency order and wires them together. */
import { SchedulerContext } from './state/ledger.ts'
import { Drains } from './nodes/drains.ts'
import { EndTimeEstimator } from './nodes/end-time-estimator.ts'
import { NodeCpuOverrides } from './nodes/cpu-overrides.ts'
import { NodeResourceTracker } from './nodes/occupancy.ts'
import { NodePlacementIndex } from './nodes/profiles.ts'
import { Quarantine } from './nodes/quarantine.ts'
import { JobRefusalTracker } from './nodes/refusals.ts'
import { NodeStateUpdater } from './nodes/node-state-updater.ts'
import { StoreNodes } from './nodes/stores.ts'
import { BuilderAvailability } from './queue/builders.ts'
import { CriticalPaths } from './queue/critical-path.ts'
import { CapacityForecast } from './queue/forecast.ts'
import { PendingCacheLookups } from './queue/lookups.ts'
import { JobClassQueues } from './queue/queue.ts'
import { InputReachability, type BlobHolderLookup } from './queue/input-reachability.ts'
import { FairShareScoreCache } from './queue/scores.ts'
import { FairShares, type FairShareOptions } from './queue/shares.ts'
import { RelayDesiredState } from './tree/relay-desired-state.ts'
import { RelayTable } from './tree/relay-table.ts'
import { LeasePrefetch } from './tree/lease-prefetch.ts'
import { LeaseForwarder } from './tree/relays.ts'
import { JobClassAnnouncer } from './tree/waiting-classes.ts'
import { AttemptFinisher } from './work/attempts.ts'
import { NodeLiveness } from './work/node-liveness.ts'
import { AuditCandidates } from './work/audit-candidates.ts'
import { RevocationHandler } from './work/revocation-handler.ts'
import { DivergenceRecorder } from './work/divergences.ts'
import { AuditFinisher } from './work/audit-finisher.ts'
import { OfflineNodeReaper } from './work/offline-node-reaper.ts'
import { LeaseGranter } from './work/grants.ts'
import { RunMeasurements } from './work/run-measurements.ts'
import { LeaseExpirer } from './work/leases.ts'
import { OperatorActions } from './work/operator-actions.ts'
import { MissingInputHandler } from './work/missing-inputs.ts'
import { OutOfMemoryRetry } from './work/out-of-memory-retry.ts'
import { AttemptOutcomeHandler } from './work/outcomes.ts'
import { StepResultAssigner } from './work/pins.ts'
import { PoisonJobs } from './work/poison.ts'
import { ProgramSearch } from './work/program-search.ts'
import { RequestFinisher } from './work/requests.ts'
import { CacheHitHandler } from './work/results.ts'
import { StepRestarter } from './work/step-restarter.ts'
import { StepJobLinker } from './work/steps.ts'
import { Submissions } from './work/submissions.ts'
import { BuildVerifier } from './work/verify.ts'
import { CpuAllotments } from './plan/allotments.ts'
import { Audits } from './plan/audits.ts'
import { CpuClaims } from './plan/claims.ts'
import { CpuContenders } from './plan/contenders.ts'
import { OutputReplication } from './plan/copies.ts'
import { VerificationBuilds } from './plan/verification-builds.ts'
import { CpuHolders } from './plan/holders.ts'
import { DelayScheduling } from './plan/delay-scheduling.ts'
import { Matcher } from './plan/matcher.ts'
import { Placement } from './plan/placement.ts'
import { Reservations } from './plan/reservations.ts'
import { ChangeReconciler } from './plan/change-reconciler.ts'
import { Stragglers } from './plan/stragglers.ts'
import { PeriodicSweep } from './plan/sweep.ts'
import { UserlandUnbinder } from './plan/unbinding.ts'
import { WaitingJobs } from './plan/waiting.ts'
import { ClassNodeMatchCache } from './explain/class-view.ts'
import { Explainer } from './explain/explainer.ts'
import { QueueOrder } from './explain/order.ts'
import { WaitReasons } from './explain/reason.ts'
import { DesiredStates } from './desired.ts'
import { UserlandChoice } from './queue/userland-choice.ts'
import { ParentLinkState } from './tree/parent.ts'
import { ParentReporter } from './tree/report.ts'
import { ParentCpuOffers } from './plan/parent-cpu-offers.ts'
import { CacheFreshnessChecker } from './work/freshness.ts'
import { OpenRequests } from './work/open-requests.ts'
import { Sessions } from './work/sessions.ts'
import { SlotProvisioner } from './work/slot-supply.ts'
import { DirectJobAdmission } from './work/clearing.ts'
import { UnrecordedJobs } from './work/unrecorded-jobs.ts'
import { DirectJobRecorder } from './work/slot-reports.ts'
import { SlotRecalls } from './plan/recalls.ts'

export interface SchedulerOptions {
  readonly selfId: string
  readonly providersOf: BlobHolderLookup
  /** Whether this node may have a parent, whose leases it forwards. */
  readonly hasParents?: boolean
  /** False if no other node can dial this node, so it has no children. */
  readonly takesChildren?: boolean
  /** Fraction of finished jobs, from 0 to 1, that are rebuilt on idle nodes and compared. */
  readonly auditShare?: number
  /** Fair-share settings: user groups and the half-life of past usage. */
  readonly shares?: FairShareOptions
}

export type SchedulerComponents = ReturnType<typeof makeSchedulerComponents>

export function makeSchedulerComponents(options: SchedulerOptions) {
  const { selfId, hasParents, takesChildren, shares: { halfLifeMs } = {} } = options
  const ledger = new SchedulerContext({ selfId, hasParents, takesChildren, halfLifeMs })

  const drains = new Drains(ledger)
  const slots = new NodeCpuOverrides(ledger)
  const quarantine = new Quarantine(ledger)
  const refusals = new JobRefusalTracker(ledger)
  const standing = new NodeStateUpdater(ledger, { drains, quarantine, refusals })
  const ends = new EndTimeEstimator(ledger)
  const occupancy = new NodeResourceTracker(ledger)
  const stores = new StoreNodes(ledger)
  const profiles = new NodePlacementIndex(ledger, ends)

  const shares = new FairShares(ledger, options.shares)
  const scores = new FairShareScoreCache(shares)
  const forecast = new CapacityForecast(ledger, { scores, ends })
  const builders = new BuilderAvailability(ledger, profiles)
  const userlands = new UserlandChoice(profiles)
  const queues = new JobClassQueues(ledger, {
    userlands,
    builders,
    profiles,
    scores,
    forecast,
    shares,
  })
  const reach = new InputReachability(ledger, queues, options.providersOf)
  const lookups = new PendingCacheLookups(ledger, scores)
  const criticalPaths = new CriticalPaths(ledger, queues)

  const parent = new ParentLinkState(ledger)
  const relayTable = new RelayTable(ledger, parent)
  const leasesAhead = new LeasePrefetch(ledger)
  const relays = new LeaseForwarder(ledger, {
    relayTable,
    parent,
    drains,
    slots,
    quarantine,
    leasesAhead,
  })
  const relayOrders = new RelayDesiredState(relayTable, parent)
  const report = new ParentReporter(ledger, { parent, relayTable, drains, leasesAhead })
  const waitingClasses = new JobClassAnnouncer(ledger, { queues, parent })

  const programSearch = new ProgramSearch(ledger)
  const steps = new StepJobLinker(ledger, { userlands, lookups, builders, queues })
  const divergences = new DivergenceRecorder(ledger)
  const pins = new StepResultAssigner(ledger, { stores, divergences, steps })
  const requests = new RequestFinisher(ledger, stores)
  const openRequests = new OpenRequests(ledger, requests)
  const poison = new PoisonJobs(ledger, requests)
  const learning = new RunMeasurements(ledger, criticalPaths)
  const attempts = new AttemptFinisher(ledger, {
    learning,
    poison,
    quarantine,
    occupancy,
    requests,
  })
  const sessions = new Sessions()
  const slotSupply = new SlotProvisioner(ledger, { sessions, queues, builders, refusals, attempts })
  const clearing = new DirectJobAdmission(ledger, { sessions, slotSupply, queues, poison })
  const moreMemory = new OutOfMemoryRetry(ledger, attempts)
  const auditCandidates = new AuditCandidates(ledger, options.auditShare ?? 0)
  const endedAudits = new AuditFinisher(ledger, { divergences, attempts })
  const verify = new BuildVerifier(ledger, {
    builders,
    pins,
    attempts,
    endedAudits,
    divergences,
    requests,
  })
  const missingInputs = new MissingInputHandler(ledger, {
    reach,
    attempts,
    steps,
    requests,
    quarantine,
  })
  const outcomes = new AttemptOutcomeHandler(ledger, {
    slotSupply,
    programSearch,
    attempts,
    missingInputs,
    refusals,
    verify,
    pins,
    auditCandidates,
    divergences,
    moreMemory,
    requests,
  })
  const unrecorded = new UnrecordedJobs(ledger)
  const slotReports = new DirectJobRecorder(ledger, {
    unrecorded,
    sessions,
    slotSupply,
    outcomes,
    queues,
  })
  const leases = new LeaseExpirer(ledger, { occupancy, attempts })
  const freshness = new CacheFreshnessChecker(ledger)
  const results = new CacheHitHandler(ledger, {
    slotReports,
    freshness,
    lookups,
    steps,
    pins,
    verify,
    attempts,
  })
  const startOver = new StepRestarter(ledger, { criticalPaths, steps, attempts })
  const goneNodes = new OfflineNodeReaper(ledger)
  const attendance = new NodeLiveness(ledger, {
    goneNodes,
    refusals,
    stores,
    reach,
    relays,
    occupancy,
    drains,
    learning,
    outcomes,
    attempts,
  })
  const distrust = new RevocationHandler(ledger, {
    attempts,
    startOver,
    attendance,
    relays,
    stores,
  })
  const levers = new OperatorActions(ledger, {
    slotSupply,
    drains,
    slots,
    quarantine,
    startOver,
    distrust,
  })
  const grants = new LeaseGranter(ledger, occupancy)
  const submissions = new Submissions(ledger, {
    sessions,
    programSearch,
    steps,
    criticalPaths,
    requests,
    openRequests,
    reach,
  })

  const copies = new OutputReplication(ledger, { stores, requests, steps })
  const unbinding = new UserlandUnbinder(ledger, {
    userlands,
    profiles,
    startOver,
    steps,
    queues,
    builders,
  })
  const waiting = new WaitingJobs(ledger, {
    slotSupply,
    slotReports,
    clearing,
    attempts,
    requests,
    queues,
    builders,
    verify,
    steps,
    poison,
    refusals,
    unbinding,
    profiles,
  })
  const settling = new ChangeReconciler(ledger, {
    slotSupply,
    attempts,
    relays,
    standing,
    waiting,
    drains,
    copies,
    requests,
    openRequests,
  })
  const reservations = new Reservations(ledger, { queues, scores, profiles, forecast })
  const holding = new DelayScheduling(ledger, { profiles, forecast })
  const placement = new Placement(ledger, {
    reservations,
    queues,
    reach,
    holding,
    profiles,
    scores,
  })
  const matcher = new Matcher(ledger, {
    settling,
    reservations,
    profiles,
    queues,
    scores,
    grants,
    forecast,
    placement,
    lookups,
    reach,
    refusals,
  })
  const recalls = new SlotRecalls(ledger, {
    sessions,
    slotSupply,
    queues,
    shares,
    scores,
    profiles,
    reservations,
  })
  const stragglers = new Stragglers(ledger, { ends, queues, reach, profiles, grants, matcher })
  const furtherBuilds = new VerificationBuilds(ledger, {
    builders,
    matcher,
    queues,
    grants,
    profiles,
    reach,
  })
  const audits = new Audits(ledger, {
    auditCandidates,
    endedAudits,
    profiles,
    queues,
    criticalPaths,
    grants,
    builders,
    reach,
  })
  const claims = new CpuClaims(ledger, { ends, queues, scores })
  const holders = new CpuHolders(ledger, claims)
  const roomAbove = new ParentCpuOffers(ledger, parent)
  const contenders = new CpuContenders({ queues, parent, claims, roomAbove })
  const allotments = new CpuAllotments(ledger, {
    contenders,
    roomAbove,
    holders,
    matcher,
    relayTable,
    relayOrders,
    claims,
    queues,
    occupancy,
  })
  const sweep = new PeriodicSweep(ledger, { reach, waiting, unbinding, matcher, stragglers })

  const views = new ClassNodeMatchCache(ledger, profiles)
  const order = new QueueOrder(ledger, { queues, reservations, allotments, scores, views, shares })
  const reasons = new WaitReasons(ledger, {
    sessions,
    views,
    builders,
    order,
    reach,
    queues,
    unbinding,
    profiles,
  })
  const explainer = new Explainer(ledger, {
    sessions,
    reasons,
    views,
    queues,
    order,
    ends,
    waiting,
    copies,
  })
  const desired = new DesiredStates(ledger, {
    parent,
    queues,
    allotments,
    drains,
    slots,
    relayOrders,
    programSearch,
    waitingClasses,
  })

  return {
    ledger,
    drains,
    slots,
    quarantine,
    refusals,
    standing,
    ends,
    occupancy,
    stores,
    profiles,
    shares,
    scores,
    forecast,
    builders,
    userlands,
    queues,
    reach,
    lookups,
    criticalPaths,
    parent,
    relayTable,
    relays,
    relayOrders,
    report,
    waitingClasses,
    programSearch,
    steps,
    divergences,
    pins,
    requests,
    openRequests,
    poison,
    learning,
    attempts,
    sessions,
    slotSupply,
    clearing,
    slotReports,
    unrecorded,
    recalls,
    moreMemory,
    auditCandidates,
    endedAudits,
    verify,
    missingInputs,
    outcomes,
    leases,
    freshness,
    results,
    startOver,
    goneNodes,
    attendance,
    distrust,
    levers,
    grants,
    submissions,
    copies,
    unbinding,
    waiting,
    settling,
    reservations,
    holding,
    placement,
    matcher,
    stragglers,
    furtherBuilds,
    audits,
    claims,
    holders,
    contenders,
    allotments,
    sweep,
    views,
    order,
    reasons,
    explainer,
    desired,
  }
}
