/** Collects the details and the verdict of a build from Bazel's events. The client's environment is never stored. */
import { Redactor } from '../../base/credentials.ts'
import {
  BUILD_COMMAND_CHARS_MAX,
  BUILD_DETAIL_CHARS_MAX,
  type BuildDetails,
  type BuildVerdict,
} from '../../wire/jobs/build-details.ts'
import { buildDetailsOf } from '../../wire/jobs/build-origin.ts'
import type { BuildReport } from '../../wire/jobs/build-report.ts'
import type { Message } from '../grpc/protobuf.ts'
import { actionReportOf } from './action-counts.ts'
import * as proto from './event-fields.ts'
import { FAILURE_MESSAGE, millisecondsOf } from './event-row-parser.ts'

const { BUILD_EVENT: EVENT } = proto
const EXIT_INTERRUPTED = 8
const CLIENT_VARIABLE = /^--client_env=([^=]+)=(.*)$/s
/** The client passes each word of a bazelrc file to its server in this option. */
const RC_PREFIX = /^--default_override=\d+:[^=]*=/
/** The customary keys of `--build_metadata` and of a workspace status command. */
const DETAIL_KEYS = new Map<string, keyof BuildDetails>([
  ['REPO_URL', 'repository'],
  ['BUILD_SCM_REMOTE', 'repository'],
  ['COMMIT_SHA', 'commit'],
  ['GIT_COMMIT', 'commit'],
  ['BUILD_SCM_REVISION', 'commit'],
  ['BRANCH_NAME', 'branch'],
  ['GIT_BRANCH', 'branch'],
  ['BUILD_SCM_BRANCH', 'branch'],
  ['USER', 'user'],
  ['CI_RUN', 'ciRun'],
])

export class InvocationFacts {
  readonly redactor = new Redactor()
  /** Whether the redactor has seen all options. */
  hasOptions = false
  verdict: BuildVerdict | undefined
  startMs: number | undefined
  report: BuildReport | undefined
  readonly #command = { verb: '', patterns: '', options: '' }
  #ofEnvironment: BuildDetails = {}
  #ofWorkspace: BuildDetails = {}
  #ofMetadata: BuildDetails = {}

  add(event: Message, id: Message): void {
    const started = event.get(EVENT.started)
    if (started) {
      this.#command.verb = this.#joined([started.get(proto.BUILD_STARTED.command)])
      this.startMs = millisecondsOf(started.get(proto.BUILD_STARTED.startTime))
    }
    const args = event.get(EVENT.unstructuredCommandLine)?.get(proto.UNSTRUCTURED_COMMAND_LINE.args)
    if (args) {
      this.redactor.learn(args.map((word) => word.replace(RC_PREFIX, '')))
      const variables = args
        .map((word) => CLIENT_VARIABLE.exec(word)?.slice(1))
        .filter((pair) => pair !== undefined)
      this.#ofEnvironment = buildDetailsOf({}, Object.fromEntries(variables))
    }
    const options = event.get(EVENT.optionsParsed)
    if (options) {
      this.redactor.learn(options.get(proto.OPTIONS_PARSED.cmdLine))
      this.#command.options = this.#joined(options.get(proto.OPTIONS_PARSED.explicitCmdLine))
      this.hasOptions = true
    }
    const patterns = id
      .get(proto.BUILD_EVENT_ID.pattern)
      ?.get(proto.BUILD_EVENT_ID_PATTERN_EXPANDED_ID.pattern)
    if (patterns) this.#command.patterns ||= this.#joined(patterns)
    const status = event.get(EVENT.workspaceStatus)
    if (status) this.#ofWorkspace = detailsIn(status.get(proto.WORKSPACE_STATUS.item))
    const metadata = event.get(EVENT.buildMetadata)
    if (metadata) this.#ofMetadata = detailsIn(metadata.get(proto.BUILD_METADATA.metadata))
    const metrics = event.get(EVENT.buildMetrics)
    if (metrics) this.report = actionReportOf(metrics)
    const finished = event.get(EVENT.finished)
    if (finished) this.verdict = this.#verdictOf(finished)
  }

  details(): BuildDetails {
    const { verb, patterns, options } = this.#command
    const command = ['bazel', verb, patterns, options].filter(Boolean).join(' ')
    return buildDetailsOf(
      { ...this.#ofWorkspace, ...this.#ofEnvironment, ...this.#ofMetadata, command },
      {},
    )
  }

  #joined(words: readonly string[]): string {
    return this.redactor.words(words).join(' ').slice(0, BUILD_COMMAND_CHARS_MAX)
  }

  #verdictOf(finished: Message): BuildVerdict | undefined {
    const exitCode = finished.get(proto.BUILD_FINISHED.exitCode)
    if (exitCode === undefined) return undefined
    const exit = exitCode.get(proto.BUILD_FINISHED_EXIT_CODE.code)
    const name = exitCode
      .get(proto.BUILD_FINISHED_EXIT_CODE.name)
      .toLowerCase()
      .replaceAll('_', ' ')
    const message = finished.get(proto.BUILD_FINISHED.failureDetail)?.get(FAILURE_MESSAGE) || name
    const text = this.redactor.text(message.includes(name) ? message : `${name}: ${message}`)
    const { startMs } = this
    const endMs = millisecondsOf(finished.get(proto.BUILD_FINISHED.finishTime))
    const isTimed = startMs !== undefined && endMs !== undefined && endMs >= startMs
    return {
      state: exit === 0 ? 'done' : exit === EXIT_INTERRUPTED ? 'cancelled' : 'failed',
      exit,
      ...(isTimed && { durationMs: endMs - startMs }),
      text: text.replaceAll('\0', '').slice(0, BUILD_DETAIL_CHARS_MAX).toWellFormed(),
    }
  }
}

/** Reads status items, or map entries, which have the same fields. */
function detailsIn(items: readonly Message[]): BuildDetails {
  const details: BuildDetails = {}
  for (const item of items) {
    const field = DETAIL_KEYS.get(item.get(proto.WORKSPACE_STATUS_ITEM.key).replace(/^STABLE_/, ''))
    if (field !== undefined) details[field] = item.get(proto.WORKSPACE_STATUS_ITEM.value)
  }
  return buildDetailsOf(details, {})
}
