/** Constructs the scheduler's components in dependency order and wires them together. */
import { Ledger } from './state/ledger.ts'
import { Drains } from './nodes/drains.ts'
import { Ends } from './nodes/ends.ts'
import { NodeSlots } from './nodes/node-slots.ts'
import { Occupancy } from './nodes/occupancy.ts'
import { Profiles } from './nodes/profiles.ts'
import { Quarantine } from './nodes/quarantine.ts'
import { Refusals } from './nodes/refusals.ts'
import { Standing } from './nodes/standing.ts'
import { Stores } from './nodes/stores.ts'
import { Builders } from './queue/builders.ts'
import { CriticalPaths } from './queue/critical-path.ts'
import { Forecast } from './queue/forecast.ts'
import { Lookups } from './queue/lookups.ts'
import { Queues } from './queue/queue.ts'
import { Reach, type ProvidersOf } from './queue/reach.ts'
import { Scores } from './queue/scores.ts'
import { Shares, type ShareOptions } from './queue/shares.ts'
import { RelayOrders } from './tree/relay-orders.ts'
import { RelayTable } from './tree/relay-table.ts'
import { LeasesAhead } from './tree/leases-ahead.ts'
import { Relays } from './tree/relays.ts'
import { WaitingClasses } from './tree/waiting-classes.ts'
import { Attempts } from './work/attempts.ts'
import { Attendance } from './work/attendance.ts'
import { AuditCandidates } from './work/audit-candidates.ts'
import { Distrust } from './work/distrust.ts'
import { Divergences } from './work/divergences.ts'
import { EndedAudits } from './work/ended-audits.ts'
import { GoneNodes } from './work/gone-nodes.ts'
import { Grants } from './work/grants.ts'
import { Learning } from './work/learning.ts'
import { Leases } from './work/leases.ts'
import { Levers } from './work/levers.ts'
import { MissingInputs } from './work/missing-inputs.ts'
import { MoreMemory } from './work/more-memory.ts'
import { Outcomes } from './work/outcomes.ts'
import { Pins } from './work/pins.ts'
import { Poison } from './work/poison.ts'
import { ProgramSearch } from './work/program-search.ts'
import { Requests } from './work/requests.ts'
import { Results } from './work/results.ts'
import { StartOver } from './work/start-over.ts'
import { Steps } from './work/steps.ts'
import { Submissions } from './work/submissions.ts'
import { Verify } from './work/verify.ts'
import { Allotments } from './plan/allotments.ts'
import { Audits } from './plan/audits.ts'
import { Claims } from './plan/claims.ts'
import { Contenders } from './plan/contenders.ts'
import { Copies } from './plan/copies.ts'
import { FurtherBuilds } from './plan/further-builds.ts'
import { Holders } from './plan/holders.ts'
import { Holding } from './plan/holding.ts'
import { Matcher } from './plan/matcher.ts'
import { Placement } from './plan/placement.ts'
import { Reservations } from './plan/reservations.ts'
import { Settling } from './plan/settling.ts'
import { Stragglers } from './plan/stragglers.ts'
import { Sweep } from './plan/sweep.ts'
import { Unbinding } from './plan/unbinding.ts'
import { Waiting } from './plan/waiting.ts'
import { ClassViews } from './explain/class-view.ts'
import { Explainer } from './explain/explainer.ts'
import { Order } from './explain/order.ts'
import { Reasons } from './explain/reason.ts'
import { DesiredStates } from './desired.ts'
import { UserlandChoice } from './queue/userland-choice.ts'
import { Parent } from './tree/parent.ts'
import { Report } from './tree/report.ts'
import { RoomAbove } from './plan/room-above.ts'
import { Freshness } from './work/freshness.ts'
import { OpenRequests } from './work/open-requests.ts'
import { Sessions } from './work/sessions.ts'
import { SlotSupply } from './work/slot-supply.ts'
import { Clearing } from './work/clearing.ts'
import { SlotReports } from './work/slot-reports.ts'
import { Recalls } from './plan/recalls.ts'

export interface SchedulerOptions {
  /** Peer id of the node that runs this scheduler. */
  readonly selfId: string
  readonly providersOf: ProvidersOf
  /** Whether this node may have a parent, whose leases it forwards. */
  readonly hasParents?: boolean
  /** False if no other node can dial this node, so it has no children. */
  readonly takesChildren?: boolean
  /** Fraction of finished jobs, from 0 to 1, that are rebuilt on idle nodes and compared. */
  readonly auditShare?: number
  /** Fair-share settings: user groups and the half-life of past usage. */
  readonly shares?: ShareOptions
}

// All scheduler components, by name.
export type Parts = ReturnType<typeof makeParts>

export function makeParts(options: SchedulerOptions) {
  const { selfId, hasParents, takesChildren, shares: { halfLifeMs } = {} } = options
  const ledger = new Ledger({ selfId, hasParents, takesChildren, halfLifeMs })

  // ---- nodes
  const drains = new Drains(ledger)
  const slots = new NodeSlots(ledger)
  const quarantine = new Quarantine(ledger)
  const refusals = new Refusals(ledger)
  const standing = new Standing(ledger, { drains, quarantine, refusals })
  const ends = new Ends(ledger)
  const occupancy = new Occupancy(ledger)
  const stores = new Stores(ledger)
  const profiles = new Profiles(ledger, ends)

  // ---- queue
  const shares = new Shares(ledger, options.shares)
  const scores = new Scores(shares)
  const forecast = new Forecast(ledger, { scores, ends })
  const builders = new Builders(ledger, profiles)
  const userlands = new UserlandChoice(profiles)
  const queues = new Queues(ledger, {
    userlands,
    builders,
    profiles,
    scores,
    forecast,
    shares,
  })
  const reach = new Reach(ledger, queues, options.providersOf)
  const lookups = new Lookups(ledger, scores)
  const criticalPaths = new CriticalPaths(ledger, queues)

  // ---- tree
  const parent = new Parent(ledger)
  const relayTable = new RelayTable(ledger, parent)
  const leasesAhead = new LeasesAhead(ledger)
  const relays = new Relays(ledger, {
    relayTable,
    parent,
    drains,
    slots,
    quarantine,
    leasesAhead,
  })
  const relayOrders = new RelayOrders(relayTable, parent)
  const report = new Report(ledger, { parent, relayTable, drains, leasesAhead })
  const waitingClasses = new WaitingClasses(ledger, { queues, parent })

  // ---- work
  const programSearch = new ProgramSearch(ledger)
  const steps = new Steps(ledger, { userlands, lookups, builders, queues })
  const divergences = new Divergences(ledger)
  const pins = new Pins(ledger, { stores, divergences, steps })
  const requests = new Requests(ledger, stores)
  const openRequests = new OpenRequests(ledger, requests)
  const poison = new Poison(ledger, requests)
  const learning = new Learning(ledger, criticalPaths)
  const attempts = new Attempts(ledger, { learning, poison, quarantine, occupancy, requests })
  const sessions = new Sessions()
  const slotSupply = new SlotSupply(ledger, { sessions, queues, builders, refusals, attempts })
  const clearing = new Clearing(ledger, { sessions, slotSupply, queues, poison })
  const moreMemory = new MoreMemory(ledger, attempts)
  const auditCandidates = new AuditCandidates(ledger, options.auditShare ?? 0)
  const endedAudits = new EndedAudits(ledger, { divergences, attempts })
  const verify = new Verify(ledger, {
    builders,
    pins,
    attempts,
    endedAudits,
    divergences,
    requests,
  })
  const missingInputs = new MissingInputs(ledger, { reach, attempts, steps, requests, quarantine })
  const outcomes = new Outcomes(ledger, {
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
  const slotReports = new SlotReports(ledger, { sessions, slotSupply, outcomes, queues })
  const leases = new Leases(ledger, { occupancy, attempts })
  const freshness = new Freshness(ledger)
  const results = new Results(ledger, {
    slotReports,
    freshness,
    lookups,
    steps,
    pins,
    verify,
    attempts,
  })
  const startOver = new StartOver(ledger, { criticalPaths, steps, attempts })
  const goneNodes = new GoneNodes(ledger)
  const attendance = new Attendance(ledger, {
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
  const distrust = new Distrust(ledger, { attempts, startOver, attendance, relays, stores })
  const levers = new Levers(ledger, { slotSupply, drains, slots, quarantine, startOver, distrust })
  const grants = new Grants(ledger, occupancy)
  const submissions = new Submissions(ledger, {
    sessions,
    programSearch,
    steps,
    criticalPaths,
    requests,
    openRequests,
    reach,
  })

  // ---- plan
  const copies = new Copies(ledger, { stores, requests, steps })
  const unbinding = new Unbinding(ledger, {
    userlands,
    profiles,
    startOver,
    steps,
    queues,
    builders,
  })
  const waiting = new Waiting(ledger, {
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
  const settling = new Settling(ledger, {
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
  const holding = new Holding(ledger, { profiles, forecast })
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
  const recalls = new Recalls(ledger, {
    sessions,
    slotSupply,
    queues,
    shares,
    scores,
    profiles,
    reservations,
  })
  const stragglers = new Stragglers(ledger, { ends, queues, reach, profiles, grants, matcher })
  const furtherBuilds = new FurtherBuilds(ledger, {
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
  const claims = new Claims(ledger, { ends, queues, scores })
  const holders = new Holders(ledger, claims)
  const roomAbove = new RoomAbove(ledger, parent)
  const contenders = new Contenders({ queues, parent, claims, roomAbove })
  const allotments = new Allotments(ledger, {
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
  const sweep = new Sweep(ledger, { reach, waiting, unbinding, matcher, stragglers })

  // ---- explain
  const views = new ClassViews(ledger, profiles)
  const order = new Order(ledger, { queues, reservations, allotments, scores, views, shares })
  const reasons = new Reasons(ledger, {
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
