/** A request as its graph makes it: steps that know each other, before anything has happened to them. */
import assert from 'node:assert/strict'
import { derivedId } from '../../base/random.ts'
import { dependenciesOf, type Graph } from '../../wire/jobs/derivation.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import { weightOf } from './crowding.ts'
import type { Request, Step, SessionRef } from './model.ts'
import { makeInParts, tally } from './tally.ts'
import { votesWantedBy } from './votes.ts'
import { readSteps } from './archive.ts'
import { PagedMap } from './paged-map.ts'

/** Shared: there may be very many steps. */
const NOBODY_YET: readonly never[] = []

/** The id that people use for a derivation of a request. */
function stepId(request: string, derivation: string): string {
  return derivedId('j', `${request}/${derivation}`)
}

/**
 * Dependencies before dependents; only those among `steps` count. The graph has no circle: it was checked before it was
 * accepted.
 */
export function topological(steps: readonly Step[]): Step[] {
  const ordered: Step[] = []
  const missing = new Map(steps.map((step) => [step, 0]))
  for (const step of steps)
    missing.set(step, step.dependencies.filter((one) => missing.has(one)).length)
  const ready = steps.filter((step) => missing.get(step) === 0)
  for (let step = ready.pop(); step !== undefined; step = ready.pop()) {
    ordered.push(step)
    for (const dependent of step.dependents) {
      const left = (missing.get(dependent) ?? 0) - 1
      missing.set(dependent, left)
      if (left === 0) ready.push(dependent)
    }
  }
  assert(ordered.length === steps.length, 'the graph has a circle')
  return ordered
}

/** A request whose steps are linked and have their heights. Its graph was checked before. */
export function makeRequest(wire: RequestWire, seq: number): Request {
  const request = withoutSteps(wire, seq, undefined)
  addSteps(request, wire.graph)
  return request
}

export const sessionOf = ({ session, entry }: RequestWire): SessionRef | undefined =>
  session === undefined ? undefined : { id: session, holder: entry.peerId }

/** An open request without a part. */
export function makeOpenRequest(wire: RequestWire, seq: number): Request {
  const graph = { ...wire.graph, derivations: [], wanted: [] }
  return withoutSteps({ ...wire, graph, keepGoing: true }, seq, makeInParts())
}

/** The graph with the derivations of all parts. */
export function graphOf(request: Request): Graph {
  if (request.inParts === undefined) return request.wire.graph
  const graph: Graph = { ...request.wire.graph, derivations: [], wanted: [] }
  for (const { derivation, isWanted } of readSteps(request)) {
    graph.derivations.push(derivation)
    if (isWanted) graph.wanted.push(derivation.name)
  }
  return graph
}

function withoutSteps(wire: RequestWire, seq: number, inParts: Request['inParts']): Request {
  return {
    wire,
    inParts,
    seq,
    steps: new PagedMap(),
    weight: 0,
    state: 'active',
    unsettledCount: 0,
    failedCount: 0,
    cancelledCount: 0,
    boost: undefined,
    hold: undefined,
    isPartial: false,
    detachable: false,
    takesCopy: wire.takesCopy === true,
    bindings: bindingsOf(wire),
    bytes: { peer: 0, mirror: 0, local: 0 },
    ahead: { cpuMs: 0, count: 0 },
    rootBytes: 0,
    rootBytesBefore: 0,
    endedAtWall: undefined,
    replicasAtEnd: undefined,
    notices: [],
  }
}

export function makeStep(
  request: Request,
  derivation: Step['derivation'],
  { id, index, isWanted }: Pick<Step, 'id' | 'index' | 'isWanted'>,
): Step {
  return {
    id,
    request,
    derivation,
    index,
    isWanted,
    dependents: [],
    dependencies: [],
    isIndependent: false,
    session: undefined,
    isDurable: false,
    height: 0,
    criticalMs: 0,
    joinedMs: 0,
    phase: 'blocked',
    ending: undefined,
    job: undefined,
    earlier: [],
    key: undefined,
    outputs: undefined,
    stores: new Map(),
    hasDiverged: false,
    agreed: 0,
    builtBy: NOBODY_YET,
    madeAs: undefined,
    replaced: NOBODY_YET,
    distrust: undefined,
    action: undefined,
    log: undefined,
    exitCode: 0,
    cached: false,
    rewinds: 0,
    // An audit is to build, not to find.
    rebuild: request.wire.audits !== undefined,
    failure: undefined,
    boost: undefined,
    hold: undefined,
    slots: undefined,
  }
}

/** Returns the new steps. The request has no derivation of their names. */
export function addSteps(request: Request, graph: Pick<Graph, 'derivations' | 'wanted'>): Step[] {
  const { wire, steps, inParts } = request
  const wanted = new Set(graph.wanted)
  const added: Step[] = []
  for (const derivation of graph.derivations) {
    const step = makeStep(request, derivation, {
      id: stepId(wire.id, derivation.name),
      index: steps.size,
      isWanted: wanted.has(derivation.name),
    })
    steps.set(derivation.name, step)
    added.push(step)
    if (inParts !== undefined) tally(inParts, step)
  }
  request.weight += weightOf(graph)
  request.unsettledCount += added.length
  for (const step of added) {
    for (const name of dependenciesOf(step.derivation)) {
      const dependency = steps.get(name)
      assert(dependency !== undefined, 'graphs are checked before they are accepted')
      step.dependencies.push(dependency)
      dependency.dependents.push(step)
    }
  }
  if (inParts !== undefined)
    for (const step of added)
      step.isIndependent =
        step.dependencies.length + step.dependents.length === 0 && votesWantedBy(step) <= 1
  for (const step of topological(added).toReversed())
    step.height =
      1 + step.dependents.reduce((height, dependent) => Math.max(height, dependent.height), 0)
  return added
}

/** A build that is compared with an earlier one uses its userland. */
function bindingsOf({ audits }: RequestWire): Request['bindings'] {
  if (audits === undefined || audits.vote.userland === null) return new Map()
  return new Map([[audits.vote.system, audits.vote.userland]])
}
