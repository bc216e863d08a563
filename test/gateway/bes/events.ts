/** Encodes build events and sends them as Bazel does. */
import * as bep from '../../../src/gateway/bes/event-fields.ts'
import { BUILD_EVENT_SERVICE } from '../../../src/gateway/bes/event-service.ts'
import * as bes from '../../../src/gateway/bes/service-fields.ts'
import { encode, Message, set, type FieldWriter } from '../../../src/gateway/grpc/protobuf.ts'
import { ANY, TIMESTAMP } from '../../../src/gateway/reapi/fields.ts'
import type { BlobRef } from '../../../src/wire/core/digest.ts'
import type { GrpcClient } from '../reapi/grpc-client.ts'

const { BUILD_EVENT: EVENT, BUILD_EVENT_ID: ID } = bep
const nested = (field: typeof EVENT.id, ...fields: FieldWriter[]): FieldWriter =>
  set(field, encode(...fields))
const event = (id: FieldWriter, payload: FieldWriter): Uint8Array =>
  encode(nested(EVENT.id, id), payload)
const labelled = (field: typeof EVENT.id, label: string): FieldWriter =>
  nested(field, set(bep.BUILD_EVENT_ID_TARGET_COMPLETED_ID.label, label))
const setId = (id: string): Uint8Array =>
  encode(set(bep.BUILD_EVENT_ID_NAMED_SET_OF_FILES_ID.id, id))
const filesOf = (files: Record<string, BlobRef>): Uint8Array[] =>
  Object.entries(files).map(([name, { digest, size }]) =>
    encode(
      set(bep.FILE.name, name),
      set(bep.FILE.uri, `bytestream://mesh/main/blobs/${digest}/${size}`),
    ),
  )

export const started = (seconds: number): Uint8Array =>
  event(
    nested(ID.started),
    nested(EVENT.started, nested(bep.BUILD_STARTED.startTime, set(TIMESTAMP.seconds, seconds))),
  )

export const printed = (text: string): Uint8Array =>
  event(nested(ID.progress), nested(EVENT.progress, set(bep.PROGRESS.stderr, text)))

export const commandLine = (explicit: string[], hidden: string[]): Uint8Array[] => [
  event(
    nested(ID.unstructuredCommandLine),
    nested(
      EVENT.unstructuredCommandLine,
      set(bep.UNSTRUCTURED_COMMAND_LINE.args, [...hidden, ...explicit]),
    ),
  ),
  event(
    nested(ID.optionsParsed),
    nested(EVENT.optionsParsed, set(bep.OPTIONS_PARSED.explicitCmdLine, explicit)),
  ),
]

export const fileSet = (
  id: string,
  files: Record<string, BlobRef>,
  ...sets: string[]
): Uint8Array =>
  event(
    set(ID.namedSet, setId(id)),
    nested(
      EVENT.namedSetOfFiles,
      set(bep.NAMED_SET_OF_FILES.files, filesOf(files)),
      set(bep.NAMED_SET_OF_FILES.fileSets, sets.map(setId)),
    ),
  )

/** A target without a file set has failed. */
export const completed = (label: string, ...sets: string[]): Uint8Array =>
  event(
    labelled(ID.targetCompleted, label),
    nested(
      EVENT.completed,
      set(bep.TARGET_COMPLETE.success, sets.length > 0),
      set(bep.TARGET_COMPLETE.outputGroup, [
        encode(set(bep.OUTPUT_GROUP.fileSets, sets.map(setId))),
      ]),
    ),
  )

export const failedAttempt = (label: string, files: Record<string, BlobRef>): Uint8Array =>
  event(
    labelled(ID.testResult, label),
    nested(
      EVENT.testResult,
      set(bep.TEST_RESULT.status, bep.TEST_STATUS.failed),
      set(bep.TEST_RESULT.testActionOutput, filesOf(files)),
    ),
  )

export function metrics(counts: Record<string, number>): Uint8Array {
  const RUNNER = bep.BUILD_METRICS_ACTION_SUMMARY_RUNNER_COUNT
  const rows = Object.entries(counts).map(([name, count]) =>
    encode(set(RUNNER.name, name), set(RUNNER.count, count)),
  )
  return event(
    nested(ID.buildMetrics),
    nested(
      EVENT.buildMetrics,
      nested(
        bep.BUILD_METRICS.actionSummary,
        set(bep.BUILD_METRICS_ACTION_SUMMARY.runnerCount, rows),
      ),
    ),
  )
}

export const finished = (exit: number): Uint8Array =>
  event(
    nested(ID.buildFinished),
    nested(
      EVENT.finished,
      nested(bep.BUILD_FINISHED.exitCode, set(bep.BUILD_FINISHED_EXIT_CODE.code, exit)),
    ),
  )

/** Returns the messages of a whole stream, including its last event. */
export const streamOf = (invocation: string, events: readonly Uint8Array[]): Uint8Array[] =>
  [
    ...events.map((bytes) => nested(bes.BUILD_EVENT.bazelEvent, set(ANY.value, bytes))),
    nested(bes.BUILD_EVENT.componentStreamFinished),
  ].map((payload, at) =>
    encode(
      nested(
        bes.PUBLISH_BUILD_TOOL_EVENT_STREAM_REQUEST.orderedBuildEvent,
        nested(bes.ORDERED_BUILD_EVENT.streamId, set(bes.STREAM_ID.invocationId, invocation)),
        set(bes.ORDERED_BUILD_EVENT.sequenceNumber, at + 1),
        nested(bes.ORDERED_BUILD_EVENT.event, payload),
      ),
    ),
  )

export const STREAM_METHOD = `${BUILD_EVENT_SERVICE}/PublishBuildToolEventStream`

export async function publish(
  client: GrpcClient,
  stream: readonly Uint8Array[],
): Promise<{ status: number; acks: number[] }> {
  const { status, messages } = await client.call(STREAM_METHOD, ...stream)
  return {
    status,
    acks: messages.map((bytes) =>
      new Message(bytes).get(bes.PUBLISH_BUILD_TOOL_EVENT_STREAM_RESPONSE.sequenceNumber),
    ),
  }
}
