/**
 * Finds out which nodes have a program; nodes probe for programs only on request. New requests wait for the responses,
 * so that they are not bound to a userland that lacks their tools. Failed attempts wait too, so that their error can
 * name the nodes that have the missing program.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { formatTruncatedList } from '../../base/units.ts'
import { toolDigestOf, type Environment } from '../../wire/jobs/environment.ts'
import { ToolName } from '../../wire/core/names.ts'
import type { AttemptOutcome, FinishedAttempt } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { isAttemptLive, executingNodeOf, type Attempt, type Step } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import {
  PROBED_PROGRAMS_MAX,
  customPathLookupsOfSteps,
  hostProgramsUsedBy,
} from '../match/programs.ts'

type Failed = Extract<AttemptOutcome, { kind: 'failed' }>

/** How long a request or a failed attempt waits for the nodes' responses. */
const ANSWER_MS = 2_000
/** How long a query for a program stays active, so that reconnecting nodes get it too. */
const ASKED_MS = 10_000
/** Messages of shells and `env` for a missing program, each with the name of the program. */
const NOT_FOUND: readonly RegExp[] = [
  /: ([^\s:'"‘’]+): (?:command )?not found\s*$/,
  /command not found: ([^\s:'"‘’]+)\s*$/,
  /env: ['"‘]?([^\s:'"‘’]+)['"’]?: No such file or directory\s*$/,
]
const EXIT_NOT_FOUND = 127
const LINES_READ_MAX = 20

export class ProgramSearch {
  readonly #context: SchedulerContext
  /** Expiry time of each active query, by program name. */
  readonly #asked = new BoundedMap<string, number>(PROBED_PROGRAMS_MAX)
  /** Failed attempts that wait for the nodes' responses. */
  readonly #held = new Map<
    Attempt,
    { readonly program: string; readonly finished: FinishedAttempt; readonly untilMs: number }
  >()

  /** Newly accepted steps that wait for the nodes' responses, with their deadlines. */
  readonly #preparing = new Map<
    readonly Step[],
    { readonly programs: readonly string[]; readonly untilMs: number }
  >()

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  recover(): void {
    for (const request of this.#context.state.requests.values())
      if (request.state === 'active')
        this.#context.searches.add(customPathLookupsOfSteps(request.steps.values()))
  }

  /** Names of the programs that nodes should currently search for. */
  get asked(): IterableIterator<string> {
    const { nowMs } = this.#context.eventTime
    for (const [program, untilMs] of this.#asked) if (untilMs <= nowMs) this.#asked.delete(program)
    return this.#asked.keys()
  }

  ask(programs: readonly string[]): void {
    for (const program of programs) {
      this.#asked.setNewest(program, this.#context.eventTime.nowMs + ASKED_MS)
    }
    for (const node of this.#context.nodes.values())
      if (node.connected && programs.some((program) => !isTold(node, program)))
        this.#context.tell(node)
  }

  /** Whether each connected node has reported for each program whether it has it. */
  isKnown(programs: readonly string[]): boolean {
    for (const node of this.#context.nodes.values())
      if (node.connected && !programs.every((program) => isTold(node, program))) return false
    return true
  }

  /** Queries the nodes for the programs that new steps declare. `takeReady` returns the steps afterwards. */
  prepare(steps: readonly Step[]): void {
    this.#context.searches.add(customPathLookupsOfSteps(steps))
    const programs = hostProgramsUsedBy(steps)
    this.#preparing.set(steps, { programs, untilMs: this.#context.eventTime.nowMs + ANSWER_MS })
    if (programs.length > 0 && !this.isKnown(programs)) this.ask(programs)
  }

  /** Dequeues the new steps whose program queries have been answered or have timed out. */
  takeReady(): (readonly Step[])[] {
    const ready: (readonly Step[])[] = []
    for (const [steps, { programs, untilMs }] of this.#preparing) {
      if (this.#context.eventTime.nowMs < untilMs && !this.isKnown(programs)) continue
      this.#preparing.delete(steps)
      ready.push(steps)
    }
    return ready
  }

  /**
   * Adds the nodes that have a missing program to the failure message. Returns undefined while the query is pending;
   * `answered` then returns the attempt later.
   */
  explain(attempt: Attempt, finished: FinishedAttempt, failure: Failed): Failed | undefined {
    const program = missingProgram(attempt.job.resolved.builder, failure)
    if (program === undefined) return failure
    const { nowMs } = this.#context.eventTime
    const held = this.#held.get(attempt)
    if (attempt.isolation !== 'image' && !this.isKnown([program])) {
      if (held === undefined) {
        this.#held.set(attempt, { program, finished, untilMs: nowMs + ANSWER_MS })
        this.ask([program])
        return undefined
      }
      if (nowMs < held.untilMs) return undefined
    }
    this.#held.delete(attempt)
    const where = this.#whereIs(program, attempt)
    // If the build command itself is missing, the list of nodes that have it is the whole message.
    const message = failure.code === 'MESH0406' ? where : `${failure.message}: ${where}`
    return { ...failure, message: message.slice(0, 4096).toWellFormed() }
  }

  #whereIs(program: string, attempt: Attempt): string {
    const { name } = executingNodeOf(attempt)
    if (attempt.isolation === 'image') return `${program} is not in its image`
    // Exclude the attempt's own node, whose report may predate the program's removal.
    const others = this.#context.nodes
      .values()
      .filter(({ bundle, peerId }) => bundle !== undefined || peerId !== attempt.node.peerId)
    const owners = [...others].flatMap((node) =>
      node.connected && node.environments.some((one) => typeof known(one, program) === 'string')
        ? [node.bundle === undefined ? node.record.name : `a node below ${node.record.name}`]
        : [],
    )
    const lacking = `${program} is not on ${name}`
    if (owners.length === 0) return `${lacking}, nor on any other node that is there`
    return `${lacking}; ${formatTruncatedList(owners)} ${owners.length === 1 ? 'has' : 'have'} it: needs.tools = ["${program}"] keeps the job to such nodes`
  }

  /** Returns the failed attempts whose query has been answered or has timed out. */
  answered(): { readonly node: NodeEntry; readonly finished: FinishedAttempt }[] {
    const answered: { node: NodeEntry; finished: FinishedAttempt }[] = []
    for (const [attempt, { program, finished, untilMs }] of this.#held) {
      const node = this.#context.nodes.get(attempt.node.peerId)
      if (!isAttemptLive(attempt) || node === undefined) this.#held.delete(attempt)
      else if (this.#context.eventTime.nowMs >= untilMs || this.isKnown([program]))
        answered.push({ node, finished })
    }
    return answered
  }

  get nextDeadlineMs(): number {
    let nextMs = Number.POSITIVE_INFINITY
    for (const { untilMs } of this.#held.values()) nextMs = Math.min(nextMs, untilMs)
    for (const { untilMs } of this.#preparing.values()) nextMs = Math.min(nextMs, untilMs)
    return nextMs
  }
}

/** Returns the program's digest; null if it is missing or the environment is an image, undefined if not probed. */
const known = (environment: Environment, program: string): string | null | undefined =>
  environment.isolation === 'image' ? null : toolDigestOf(environment, program)

const isTold = ({ environments }: NodeEntry, program: string): boolean =>
  environments.every((environment) => known(environment, program) !== undefined)

/** Returns the program that the build could not find, parsed from the shell's or the sandbox's error. */
export function missingProgram(
  builder: string,
  failure: Pick<Failed, 'code' | 'exitCode' | 'logTail' | 'isBuilderAbsent'>,
): string | undefined {
  const { code, exitCode, logTail, isBuilderAbsent } = failure
  if (exitCode !== EXIT_NOT_FOUND) return undefined
  if (code === 'MESH0406') return isBuilderAbsent ? nameOf(builder) : undefined
  if (code !== 'MESH0401') return undefined
  for (const line of logTail.trimEnd().split('\n').slice(-LINES_READ_MAX).toReversed())
    for (const pattern of NOT_FOUND) {
      const name = nameOf(pattern.exec(line)?.[1] ?? '')
      if (name !== undefined) return name
    }
  return undefined
}

/** Returns `text` if it is a bare program name, and undefined if it is a path. */
const nameOf = (text: string): string | undefined => ToolName.safeParse(text).data
