/** Converts Bazel's events about targets, tests, actions and files to stored rows. Other fields are dropped. */
import {
  EVENT_LIST_MAX,
  EVENT_TEXT_CHARS_MAX,
  type AttemptRow,
  type EventFile,
  type EventRow,
  type TargetRow,
  type TargetStatus,
} from '../../wire/jobs/build-events.ts'
import { isDigest } from '../../wire/core/digest.ts'
import { lazyRepeatedField, text, type Message } from '../grpc/protobuf.ts'
import { DURATION } from '../reapi/fields.ts'
import * as proto from './event-fields.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { attemptNameOf, TOOL_LOGS_LABEL } from '../../views/build-event-names.ts'

const { BUILD_EVENT: EVENT, BUILD_EVENT_ID: ID, TEST_STATUS, ABORTED_ABORT_REASON: REASON } = proto
/** `FailureDetail.message`; the other fields of that message are error categories. */
export const FAILURE_MESSAGE = text(1)
/** All ids of targets and tests have their label in this field. */
const LABEL = proto.BUILD_EVENT_ID_TARGET_COMPLETED_ID.label
const CONFIGURATION_ID = proto.BUILD_EVENT_ID_CONFIGURATION_ID.id
/** Rows of further configurations show only their ids. */
const CONFIGURATIONS_MAX = 256
const SET_ID = proto.BUILD_EVENT_ID_NAMED_SET_OF_FILES_ID.id
const SET_FILES = lazyRepeatedField(proto.NAMED_SET_OF_FILES.files)
const BLOB_URI = /^bytestream:\/\/[^/]*\/(?:(.{1,256})\/)?blobs\/(\w{64})\/(\d{1,15})$/

const TEST_STATES = new Map<number, TargetStatus>([
  [TEST_STATUS.noStatus, 'skipped'],
  [TEST_STATUS.passed, 'passed'],
  [TEST_STATUS.flaky, 'flaky'],
  [TEST_STATUS.timeout, 'timeout'],
  [TEST_STATUS.incomplete, 'cancelled'],
  [TEST_STATUS.toolHaltedBeforeTesting, 'skipped'],
])
const ABORTED_STATES = new Map<number, TargetStatus>([
  [REASON.userInterrupted, 'cancelled'],
  [REASON.timeOut, 'timeout'],
  [REASON.loadingFailure, 'failed'],
  [REASON.analysisFailure, 'failed'],
])

export class EventRowParser {
  /** The instance name in the URIs of files, which is the name of the build's cache. */
  instance = ''
  readonly #mnemonics = new BoundedMap<string, string>(CONFIGURATIONS_MAX)
  readonly #redact: (text: string) => string

  constructor(redact: (text: string) => string) {
    this.#redact = redact
  }

  parse(event: Message, id: Message): EventRow | undefined {
    const mnemonic = event.get(EVENT.configuration)?.get(proto.CONFIGURATION.mnemonic)
    if (mnemonic !== undefined)
      this.#mnemonics.set(shortIdOf(id.get(ID.configuration)), bounded(mnemonic))
    const set = event.get(EVENT.namedSetOfFiles)
    if (set !== undefined) {
      const files = this.#files(set.get(SET_FILES))
      const sets = setIdsOf(set.get(proto.NAMED_SET_OF_FILES.fileSets))
      return { table: 'sets', row: { id: bounded(id.get(ID.namedSet)?.get(SET_ID)), files, sets } }
    }
    const test = id.get(ID.testSummary)
    const subject = test ?? id.get(ID.targetCompleted) ?? id.get(ID.targetConfigured)
    if (subject !== undefined) {
      const outcome = this.#aborted(event) ?? this.#completed(event) ?? testOutcomeOf(event)
      const { BUILD_EVENT_ID_TARGET_COMPLETED_ID: TARGET, BUILD_EVENT_ID_TEST_SUMMARY_ID: TEST } =
        proto
      const aspect = test ? undefined : bounded(subject.get(TARGET.aspect)) || undefined
      const configuration = this.#configuration(subject.get((test ? TEST : TARGET).configuration))
      return (
        outcome && {
          table: test ? 'tests' : 'targets',
          row: { label: bounded(subject.get(LABEL)), aspect, configuration, ...outcome },
        }
      )
    }
    const row =
      this.#testAttempt(event, id) ?? this.#failedAction(event, id) ?? this.#toolLogs(event)
    return row && { table: 'attempts', row }
  }

  #configuration(id: Message | undefined): string | undefined {
    const short = shortIdOf(id)
    // A source file has the configuration `none`.
    if (short === '' || short === 'none') return undefined
    return bounded(`${this.#mnemonics.get(short) ?? ''} (${short})`.trim())
  }

  #toolLogs(event: Message): AttemptRow | undefined {
    const logs = event.get(EVENT.buildToolLogs)?.get(proto.BUILD_TOOL_LOGS.log)
    // The logs without a URI repeat the console output.
    const files = logs && this.#files(logs.values().filter((log) => log.get(proto.FILE.uri) !== ''))
    return files && { label: TOOL_LOGS_LABEL, name: 'logs', status: 'built', files }
  }

  #aborted(event: Message): Omit<TargetRow, 'label'> | undefined {
    const aborted = event.get(EVENT.aborted)
    return (
      aborted && {
        status: ABORTED_STATES.get(aborted.get(proto.ABORTED.reason)) ?? 'skipped',
        message: this.#message(aborted.get(proto.ABORTED.description)),
      }
    )
  }

  #completed(event: Message): Omit<TargetRow, 'label'> | undefined {
    const completed = event.get(EVENT.completed)
    const { success, failureDetail, outputGroup } = proto.TARGET_COMPLETE
    return (
      completed && {
        status: completed.get(success) ? 'built' : 'failed',
        message: this.#message(completed.get(failureDetail)?.get(FAILURE_MESSAGE)),
        sets: setIdsOf(
          completed.get(outputGroup).flatMap((group) => group.get(proto.OUTPUT_GROUP.fileSets)),
        ),
      }
    )
  }

  #testAttempt(event: Message, eventId: Message): AttemptRow | undefined {
    const [result, id] = [event.get(EVENT.testResult), eventId.get(ID.testResult)]
    if (result === undefined || id === undefined) return undefined
    const { TEST_RESULT: RESULT, BUILD_EVENT_ID_TEST_RESULT_ID: PLACE } = proto
    const isCached =
      result.get(RESULT.cachedLocally) ||
      result.get(RESULT.executionInfo)?.get(proto.TEST_RESULT_EXECUTION_INFO.cachedRemotely) ===
        true
    const numberOf = (key: 'run' | 'shard' | 'attempt'): number => Math.max(0, id.get(PLACE[key]))
    const numbers = { run: numberOf('run'), shard: numberOf('shard'), attempt: numberOf('attempt') }
    return {
      label: bounded(id.get(LABEL)),
      configuration: this.#configuration(id.get(PLACE.configuration)),
      name: attemptNameOf(numbers, [numbers]),
      numbers,
      status: testStatusOf(result.get(RESULT.status), isCached),
      message: this.#message(result.get(RESULT.statusDetails)),
      ms: millisecondsOf(result.get(RESULT.testAttemptDuration)),
      files: this.#files(result.get(RESULT.testActionOutput).values()),
    }
  }

  #failedAction(event: Message, id: Message): AttemptRow | undefined {
    const action = event.get(EVENT.action)
    const { success, type, stdout, stderr, failureDetail } = proto.ACTION_EXECUTED
    if (action === undefined || action.get(success)) return undefined
    return {
      label: bounded(
        id.get(ID.actionCompleted)?.get(proto.BUILD_EVENT_ID_ACTION_COMPLETED_ID.label),
      ),
      configuration: this.#configuration(
        id.get(ID.actionCompleted)?.get(proto.BUILD_EVENT_ID_ACTION_COMPLETED_ID.configuration),
      ),
      name: bounded(action.get(type)),
      status: 'failed',
      message: this.#message(action.get(failureDetail)?.get(FAILURE_MESSAGE)),
      files: this.#files([stderr, stdout].flatMap((field) => action.get(field) ?? []).values()),
    }
  }

  #files(files: IteratorObject<Message>): EventFile[] {
    return Array.from(files.take(EVENT_LIST_MAX), (file) => {
      const name = bounded(file.get(proto.FILE.name))
      const [, instance = '', digest = '', size] = BLOB_URI.exec(file.get(proto.FILE.uri)) ?? []
      if (!isDigest(digest)) return { name }
      this.instance = instance
      return { name, blob: { digest, size: Number(size) } }
    })
  }

  #message(message = ''): string | undefined {
    return message === '' ? undefined : bounded(this.#redact(message))
  }
}

function testOutcomeOf(event: Message): Omit<TargetRow, 'label'> | undefined {
  const summary = event.get(EVENT.testSummary)
  if (summary === undefined) return undefined
  const { overallStatus, totalNumCached, totalRunCount, totalRunDuration } = proto.TEST_SUMMARY
  return {
    status: testStatusOf(
      summary.get(overallStatus),
      summary.get(totalNumCached) >= Math.max(1, summary.get(totalRunCount)),
    ),
    ms: millisecondsOf(summary.get(totalRunDuration)),
  }
}

const testStatusOf = (status: number, isCached: boolean): TargetStatus =>
  isCached && status === TEST_STATUS.passed ? 'cached' : (TEST_STATES.get(status) ?? 'failed')

/** Reads a Duration, or a Timestamp, which has the same fields. */
export function millisecondsOf(duration: Message | undefined): number | undefined {
  if (duration === undefined) return undefined
  const ms = Math.round(duration.get(DURATION.seconds) * 1e3 + duration.get(DURATION.nanos) / 1e6)
  return Number.isSafeInteger(ms) && ms >= 0 ? ms : undefined
}

const bounded = (value = ''): string => value.slice(0, EVENT_TEXT_CHARS_MAX)

const shortIdOf = (id: Message | undefined): string => id?.get(CONFIGURATION_ID).slice(0, 7) ?? ''

const setIdsOf = (ids: readonly Message[]): string[] =>
  ids.slice(0, EVENT_LIST_MAX).map((id) => bounded(id.get(SET_ID)))
