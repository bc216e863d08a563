/**
 * Queries each child that represents a subtree about the nodes below it, with a timeout. The subtree of a child that
 * does not respond in time is reported as unknown.
 */
import * as z from 'zod'
import { deadline, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import { mergeSubtreeExplanations } from '../../../scheduler/explain/merge.ts'
import type { Step } from '../../../scheduler/state/model.ts'
import {
  requirementFromWire,
  requirementToWire,
} from '../../../scheduler/match/requirement-wire.ts'
import { nodeStatusView } from '../../../scheduler/explain/node-status-view.ts'
import { nodeView, waitExplanationView } from '../../../scheduler/explain/views.ts'
import {
  SILENT_RELAY_NOTE,
  NodeView,
  OFFLINE_NODE_STATES,
  SubtreeWaitExplanation,
  type JobWaitExplanation,
} from '../../../wire/api/api.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import {
  KeptLogMatches,
  UNSEARCHED_NODES_MAX,
  type KeptLogQuery,
} from '../../../wire/logs/kept-logs.ts'
import { hasPermission } from '../../../wire/trust/roles.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import {
  ApiResponse,
  type NodeRpcCall,
  type RequirementWire,
} from '../../../wire/work/work-messages.ts'
import type { AttemptRecord } from '../../../worker/attempt/attempt-records.ts'
import type { PeerLink } from '../../links/peer-link.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { bestKeptLogs, matchKeptLogs } from './kept-log-matches.ts'

/** Timeout at the top of the tree. Each level waits less than its parent, so that partial results arrive in time. */
const SURVEY_MS = 4_000
const SURVEY_MS_MIN = 500
const LEVEL_MS = 700
const ASKED_AT_ONCE = 64

/** The API paths at which a parent may query this node's subtree. */
const NODES_PATH = '/api/nodes'
const WHY_PATH = '/api/why'
const LOGS_PATH = '/api/logs'

interface SurveyDeps {
  readonly clock: Clock
  readonly driver: SchedulerDriver
  readonly self: () => PeerRecord
  /** Returns the links to the children. */
  readonly subtrees: () => readonly PeerLink[]
  /** Returns the finished attempts whose logs this node's worker keeps. */
  readonly keptAttempts: () => Iterable<AttemptRecord>
  /** Returns the reason why a previously connected node is now refused. */
  readonly refusalOf: (peerId: string) => string | undefined
}

/** Context of a subtree query. `depth` is the number of ancestors waiting for the response. */
export interface SubtreeQueryContext {
  readonly depth: number
  readonly signal: AbortSignal
  /** Also asks the relays that have no worker below them. */
  readonly asksAllRelays?: boolean
}

interface SubtreeAnswer<T> {
  readonly peerId: string
  readonly name: string
  /** The child's response; undefined after a timeout or error. */
  readonly said: T | undefined
}

export class SubtreeQueries {
  readonly #deps: SurveyDeps

  constructor(deps: SurveyDeps) {
    this.#deps = deps
  }

  /** Handles a parent's query. Throws MESH0601 for an unsupported path. */
  async answer(
    { path, requirement, logs, depth }: Extract<NodeRpcCall, { method: 'survey' }>,
    signal: AbortSignal,
  ): Promise<ApiResponse> {
    const asked = { depth: depth + 1, signal }
    if (path === NODES_PATH) return { status: 200, body: JSON.stringify(await this.nodes(asked)) }
    if (path === WHY_PATH && requirement !== undefined)
      return { status: 200, body: JSON.stringify(await this.#explainSubtree(requirement, asked)) }
    if (path === LOGS_PATH && logs !== undefined)
      return { status: 200, body: JSON.stringify(await this.keptLogs(logs, asked)) }
    throw new MeshError('MESH0601', `nobody below is asked for ${path}`)
  }

  /** Searches the logs that this node and the workers below it keep. */
  async keptLogs(query: KeptLogQuery, asked: SubtreeQueryContext): Promise<KeptLogMatches> {
    const { driver, self, subtrees, keptAttempts } = this.#deps
    const heads = subtrees().filter(({ remote }) => mayBuild(remote.record))
    const answers = await this.#ask(KeptLogMatches, { path: LOGS_PATH, logs: query }, asked, heads)
    const reached = new Set([self(), ...heads].map(({ peerId }) => peerId))
    const offline = [...driver.scheduler.nodes.values()]
      .filter(({ peerId, record }) => !reached.has(peerId) && mayBuild(record))
      .map(({ record }) => record.name)
    const silent = answers.flatMap(({ said, name }) => said?.unsearched ?? [name])
    const own = matchKeptLogs(keptAttempts(), query.reference, self())
    return {
      logs: bestKeptLogs([...own, ...answers.flatMap(({ said }) => said?.logs ?? [])], query),
      unsearched: [...offline, ...silent].slice(0, UNSEARCHED_NODES_MAX),
    }
  }

  /** Lists the nodes at all depths. An unresponsive subtree appears as one row with a note. */
  async nodes(asked: SubtreeQueryContext): Promise<NodeView[]> {
    const surveyed = await this.#ask(z.array(NodeView), { path: NODES_PATH }, asked)
    const parts = new Map(surveyed.map((answer) => [answer.peerId, answer]))
    const { name } = this.#deps.self()
    const rows = this.#ownNodes().flatMap((row) => {
      const answer = parts.get(row.peerId)
      if (answer === undefined) return [row]
      if (answer.said === undefined) return [{ ...row, note: SILENT_RELAY_NOTE }]
      // Show the relay as it describes itself, since this node's row for it sums up its whole subtree.
      return answer.said.map((node) =>
        node.peerId === row.peerId ? { ...node, parent: name } : node,
      )
    })
    return withoutFormerPlaces(rows)
  }

  /** Lists this node and its direct children. */
  #ownNodes(): NodeView[] {
    const { driver, self, refusalOf } = this.#deps
    const { scheduler } = driver
    const eventTime = driver.moment()
    return [...scheduler.nodes.values()].map((node) => {
      const view = nodeView(node, self().name, nodeStatusView(scheduler, node, eventTime))
      if (node.peerId === self().peerId) return { ...view, parent: null }
      const refusal = node.connected ? undefined : refusalOf(node.peerId)
      return refusal === undefined ? view : { ...view, note: refusal }
    })
  }

  async why(
    step: Step,
    onlyNode: string | undefined,
    asked: SubtreeQueryContext,
  ): Promise<JobWaitExplanation> {
    const { scheduler } = this.#deps.driver
    const { explainer } = scheduler
    const why = waitExplanationView(scheduler, step, this.#deps.driver.moment(), onlyNode)
    if (why.unknown.length === 0) return why
    const requirement = requirementToWire(explainer.requirementOf(step))
    const { parts, unknown } = await this.#askChildren(requirement, asked)
    return explainer.merge(why, step, { parts, unknown, onlyNode })
  }

  async #explainSubtree(
    requirement: RequirementWire,
    asked: SubtreeQueryContext,
  ): Promise<SubtreeWaitExplanation> {
    const { driver, self } = this.#deps
    const { explainer } = driver.scheduler
    const own = explainer.partOf(requirementFromWire(requirement), self().name, driver.moment())
    const { parts, unknown } = await this.#askChildren(requirement, asked)
    return mergeSubtreeExplanations(own, parts, unknown)
  }

  async #askChildren(
    requirement: RequirementWire,
    asked: SubtreeQueryContext,
  ): Promise<{ readonly parts: SubtreeWaitExplanation[]; readonly unknown: string[] }> {
    const surveyed = await this.#ask(SubtreeWaitExplanation, { path: WHY_PATH, requirement }, asked)
    return {
      parts: surveyed.flatMap(({ said }) => said ?? []),
      unknown: surveyed.flatMap(({ said, name }) => (said === undefined ? [name] : [])),
    }
  }

  #relays({ asksAllRelays = false }: SubtreeQueryContext): PeerLink[] {
    const { nodes, members } = this.#deps.driver.scheduler
    const relays = new Set(asksAllRelays ? Array.from(members.all, ({ via }) => via) : [])
    return this.#deps
      .subtrees()
      .filter(({ peerId }) => nodes.get(peerId)?.bundle !== undefined || relays.has(peerId))
  }

  async #ask<T>(
    schema: z.ZodType<T>,
    question: Omit<Extract<NodeRpcCall, { method: 'survey' }>, 'method' | 'depth'>,
    asked: SubtreeQueryContext,
    heads: readonly PeerLink[] = this.#relays(asked),
  ): Promise<SubtreeAnswer<T>[]> {
    const { depth, signal } = asked
    if (heads.length === 0) return []
    using limit = deadline(
      this.#deps.clock,
      Math.max(SURVEY_MS_MIN, SURVEY_MS - depth * LEVEL_MS),
      () => new MeshError('MESH0120', 'no answer in time'),
      signal,
    )
    return await mapLimited(heads, ASKED_AT_ONCE, async (link) => {
      const who = { peerId: link.peerId, name: link.remote.record.name }
      try {
        const call: NodeRpcCall = { method: 'survey', depth, ...question }
        const { status, body } = await link.call(call, ApiResponse, { signal: limit.signal })
        const said =
          status === 200 ? parseWith(schema, JSON.parse(body), `answer of ${who.name}`) : undefined
        return { ...who, said }
      } catch (error) {
        // A failed child is reported in the result. Only the caller's abort stops the survey.
        signal.throwIfAborted()
        if (!(error instanceof MeshError || error instanceof SyntaxError)) throw error
        return { ...who, said: undefined }
      }
    })
  }
}

const mayBuild = ({ roles }: PeerRecord): boolean => hasPermission(roles, 'build')

/** A node that has changed its parent is still listed as offline by the former one. Keeps the row that saw it last. */
function withoutFormerPlaces(rows: readonly NodeView[]): NodeView[] {
  const current = new Map<string, NodeView>()
  for (const row of rows) {
    const other = current.get(row.peerId)
    if (other === undefined || isMoreRecent(row, other)) current.set(row.peerId, row)
  }
  return rows.filter((row) => current.get(row.peerId) === row)
}

/** The state comes first, because the times are from the clocks of two machines. */
function isMoreRecent(row: NodeView, other: NodeView): boolean {
  const isOnline = ({ state }: NodeView): boolean => !OFFLINE_NODE_STATES.has(state)
  if (isOnline(row) !== isOnline(other)) return isOnline(row)
  return row.lastSeenAt > other.lastSeenAt
}
