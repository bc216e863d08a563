/**
 * Builds the rows of the `mesh why` matrix: one node checked against each requirement, with the observed values. Rows
 * use the API schema because relays send them for their subtrees.
 */
import { formatDuration, formatSize } from '../../base/units.ts'
import type { RequirementVerdict, NodeMatchVerdicts } from '../../wire/api/api.ts'
import { freeCapacityOf, runMatchChecks, type MatchCheckResult } from '../match/match.ts'
import { busyCpusOf } from '../nodes/node-resource-tracker.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'

export interface NodeMatchRowContext {
  readonly nowMs: number
  /** Why the node cannot fetch one of the job's inputs. */
  readonly obstacle?: string | undefined
}

/** Name of the row that shows a node's state and load. */
const STATE = 'state'
/** Maximum length of a cell's text. */
const BRIEF_MAX = 12

/** Checks the node against the requirement and, if `job` is given, against that job's history on the node. */
export function nodeMatchRow(
  requirement: Requirement,
  node: NodeEntry,
  job: Job | undefined,
  context: NodeMatchRowContext,
): NodeMatchVerdicts {
  const verdicts = runMatchChecks(requirement, node, job, context.obstacle).map((verdict) => ({
    ...verdict,
    ...shownAs(verdict, node, context),
    ...amountOf(verdict, node),
  }))
  const failing = verdicts.filter(({ ok, permanent }) => !ok && permanent)
  const cross = crossOf(requirement, node)
  return {
    node: node.record.name,
    peerId: node.peerId,
    state: node.state,
    cpus: { total: node.capacity.cpus, busy: busyCpusOf(node) },
    verdicts:
      cross === undefined || failing.some((verdict) => !isSystem(verdict))
        ? verdicts
        : verdicts.map((verdict) => (isSystem(verdict) ? { ...verdict, cross } : verdict)),
  }
}

const isSystem = ({ requirement }: { readonly requirement: string }): boolean =>
  requirement === 'system'

/** Returns the row label and cell text for a verdict. */
function shownAs(
  verdict: MatchCheckResult,
  node: NodeEntry,
  context: NodeMatchRowContext,
): Pick<RequirementVerdict, 'req' | 'brief'> & { have?: string } {
  const { requirement, want, have, ok, permanent } = verdict
  if (requirement === STATE)
    return { req: STATE, have: stateText(verdict, node), brief: stateBrief(verdict, node, context) }
  if (requirement.startsWith('feature ') || requirement.startsWith('tool '))
    return { req: requirement, ...(ok || permanent ? {} : { brief: have.slice(0, BRIEF_MAX) }) }
  const req = `${requirement} ${want}`
  switch (requirement) {
    case 'system':
      return { req, brief: systemBrief(want, have) }
    case 'cpus':
    case 'memory':
    case 'disk':
      return { req, brief: amountBrief(verdict, node) }
    case 'inputs':
      return { req, brief: 'cut off' }
    case 'not failed here':
      return { req: requirement, brief: 'failed' }
    case 'not refused here':
      return { req: requirement, brief: 'refused' }
    case 'userland':
      return { req: 'userland of request', brief: have === 'not probed yet' ? 'unprobed' : 'other' }
    case 'isolation':
      return { req, brief: have.replace(/:.*/s, '') }
    case 'kernel':
      return { req: 'own kernel', brief: have }
    default:
      return { req, brief: have.length <= BRIEF_MAX ? have : '' }
  }
}

/** Returns the part of the node's system that differs from the required one, e.g. `x86_64` or `darwin`. */
function systemBrief(want: string, have: string): string {
  const [first = '', ...others] = have.split(', ')
  const [arch, platform] = first.split('-')
  const [wantedArch, wantedPlatform] = (want.split(' or ')[0] ?? '').split('-')
  const differing =
    platform === undefined || platform === wantedPlatform
      ? arch
      : arch === wantedArch
        ? platform
        : first
  return `${differing ?? first}${others.length > 0 ? `+${others.length}` : ''}`
}

/** Formats the node's total amount for a permanent mismatch, otherwise its free amount. */
function amountBrief({ requirement, permanent }: MatchCheckResult, node: NodeEntry): string {
  const { capacity, allocated } = node
  if (requirement === 'cpus')
    return String(permanent ? capacity.cpus : Math.max(0, capacity.cpus - allocated.cpus))
  const what = requirement === 'memory' ? 'memoryBytes' : 'diskBytes'
  const bytes = permanent ? capacity[what] : Math.max(0, freeCapacityOf(node)[what])
  return formatSize(bytes)
}

function amountOf({ requirement }: MatchCheckResult, { capacity }: NodeEntry): { total?: number } {
  switch (requirement) {
    case 'cpus':
      return { total: capacity.cpus }
    case 'memory':
      return { total: capacity.memoryBytes }
    case 'disk':
      return { total: capacity.diskBytes }
    default:
      return {}
  }
}

/** Returns the node's state, followed by its note if the state prevents scheduling. */
function stateText({ ok, have }: MatchCheckResult, { state, note }: NodeEntry): string {
  return ok || note === '' || have !== state ? have : `${state}: ${note}`
}

/** Formats the node's state for a cell, e.g. `ready`, `busy 12/16`, `lost 4m`, `draining` or `off`. */
function stateBrief(
  verdict: MatchCheckResult,
  node: NodeEntry,
  { nowMs }: NodeMatchRowContext,
): string {
  switch (node.state) {
    case 'ready':
      if (!verdict.ok) return verdict.have
      return node.allocated.cpus > 0 && node.capacity.cpus > 0
        ? `busy ${busyCpusOf(node)}/${node.capacity.cpus}`
        : 'ready'
    case 'lost':
      return `lost ${shortDuration(nowMs - node.disconnectedAtMs)}`
    case 'sleeping':
      return 'off'
    case 'waking':
      return 'starting'
    case 'draining':
    case 'drained':
    case 'quarantined':
    case 'full':
    case 'broken':
      return node.state
  }
}

/** Formats a duration using only its largest unit, e.g. `4m`. */
function shortDuration(ms: number): string {
  return /^\d+(?:\.\d)?[a-z]+/.exec(formatDuration(Math.max(0, ms)))?.[0] ?? '0s'
}

/** Returns the node's system if it differs only in architecture, so a `when` block would allow a cross build. */
function crossOf(requirement: Requirement, node: NodeEntry): string | undefined {
  const platforms = new Set(requirement.hosts.map((host) => host.split('-')[1]))
  for (const { system, isolation } of node.environments) {
    if (requirement.hosts.includes(system) || requirement.hosts.includes('any')) return undefined
    if (requirement.sealed && isolation === 'host') continue
    if (platforms.has(system.split('-')[1])) return system
  }
  return undefined
}
