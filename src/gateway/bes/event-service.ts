/**
 * Bazel's Build Event Service. Events are acknowledged together when their stream has ended and is stored. Bazel resends
 * unacknowledged events, so after a broken connection any endpoint receives the whole stream again.
 */
import { isInvocationId } from '../../wire/core/names.ts'
import { encode, encodeEach, Message, set } from '../grpc/protobuf.ts'
import { OVERSIZED_MESSAGE, type Call, type MessageBatch, type Method } from '../grpc/server.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import { unary } from '../grpc/unary.ts'
import { ANY } from '../reapi/fields.ts'
import { BuildRecording, type EventSender, type RecordingDeps } from './recording.ts'
import * as proto from './service-fields.ts'

export const BUILD_EVENT_SERVICE = '/google.devtools.build.v1.PublishBuildEvent'
/** Beyond this number of simultaneous streams, only the details, counts and verdict of a build are recorded. */
const FULL_RECORDINGS_MAX = 256
/** Beyond this number, streams are acknowledged and dropped. */
const RECORDINGS_MAX = 1_024
/** A user's first streams have places beyond both limits, so that another user's flood does not cost them. */
const RESERVED = { ofUser: 4, total: 256 }
const ACKS_PER_WRITE = 512

interface EventServiceDeps extends RecordingDeps {
  /** Authenticates a call, or throws. Returns undefined if the token cannot be verified now, which must fail no build. */
  readonly admit: (call: Call) => Promise<EventSender | undefined>
}

export function buildEventMethods(deps: EventServiceDeps): [string, Method][] {
  const running = new Set<{ readonly user: string; readonly isReserved: boolean }>()
  const record = (
    sender: EventSender | undefined,
    invocation: string,
  ): BuildRecording | undefined => {
    if (!isInvocationId(invocation))
      throw new GrpcError(STATUS.invalidArgument, 'the invocation id of the stream is not a UUID')
    const recordingCount = running.size
    const reserved = [...running].filter((one) => one.isReserved)
    const isReserved =
      recordingCount >= FULL_RECORDINGS_MAX &&
      reserved.length < RESERVED.total &&
      [...running].filter(({ user }) => user === sender?.user).length < RESERVED.ofUser
    if (sender === undefined || (recordingCount >= RECORDINGS_MAX && !isReserved)) {
      deps.log.warn(
        { invocation, recordingCount, isVerified: sender !== undefined },
        'build events are dropped',
      )
      return undefined
    }
    const recording = new BuildRecording(deps, sender, invocation)
    const place = { user: sender.user, isReserved }
    running.add(place)
    if (recordingCount >= FULL_RECORDINGS_MAX && !isReserved)
      recording.writer.cut(`the node was receiving over ${FULL_RECORDINGS_MAX} builds`)
    void recording.run().finally(() => running.delete(place))
    return recording
  }
  async function* publish(call: Call): AsyncGenerator<MessageBatch> {
    const sender = await deps.admit(call)
    const { stream, first, last } = await receive(call, (invocation) => record(sender, invocation))
    const { streamId, sequenceNumber } = proto.PUBLISH_BUILD_TOOL_EVENT_STREAM_RESPONSE
    const prefix = set(streamId, stream)
    for (let from = first; from <= last; from += ACKS_PER_WRITE) {
      const length = Math.min(ACKS_PER_WRITE, last - from + 1)
      yield {
        batch: encodeEach(
          Array.from({ length }, (_, at) => [prefix, set(sequenceNumber, from + at)]),
        ),
      }
    }
  }
  // Lifecycle events repeat what the stream says.
  const lifecycle = unary(async (_request, call) => {
    await deps.admit(call)
    return encode()
  })
  return [
    [`${BUILD_EVENT_SERVICE}/PublishLifecycleEvent`, lifecycle],
    [
      `${BUILD_EVENT_SERVICE}/PublishBuildToolEventStream`,
      Object.assign(publish, { skipsOversized: true }),
    ],
  ]
}

/** Records a stream up to its last event, and returns the sequence numbers to acknowledge. */
async function receive(
  call: Call,
  record: (invocation: string) => BuildRecording | undefined,
): Promise<{ stream: Uint8Array | undefined; first: number; last: number }> {
  const { streamId, sequenceNumber, event: eventField } = proto.ORDERED_BUILD_EVENT
  let recording: BuildRecording | undefined
  let first: number | undefined
  let count = 0
  try {
    for await (const bytes of call.messages) {
      count += 1
      if (bytes === OVERSIZED_MESSAGE) {
        recording?.writer.note('An event was too large, and was left out.')
        continue
      }
      const ordered =
        new Message(bytes).get(proto.PUBLISH_BUILD_TOOL_EVENT_STREAM_REQUEST.orderedBuildEvent) ??
        new Message(encode())
      const number = ordered.get(sequenceNumber)
      if (first === undefined) {
        first = Math.max(1, number - count + 1)
        // A stream that starts later is already stored: its connection broke during the acknowledgements.
        if (first === 1)
          recording = record(ordered.get(streamId)?.get(proto.STREAM_ID.invocationId) ?? '')
      }
      if (number !== first + count - 1)
        throw new GrpcError(
          STATUS.invalidArgument,
          `expected event ${first + count - 1}, but received event ${number}`,
        )
      const event = ordered.get(eventField)
      if (event?.get(proto.BUILD_EVENT.componentStreamFinished) !== undefined) {
        await recording?.finish()
        return { stream: ordered.get(streamId)?.encoded, first, last: number }
      }
      const payload = event?.get(proto.BUILD_EVENT.bazelEvent)?.get(ANY.value)
      if (payload !== undefined) await recording?.add(payload)
    }
    throw new GrpcError(
      STATUS.aborted,
      `the stream ended after ${count} events, without its last event`,
    )
  } finally {
    recording?.disconnect()
  }
}
