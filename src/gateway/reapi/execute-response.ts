/** The `ExecuteResponse` of an action whose job has ended. */
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { plural } from '../../base/units.ts'
import type { Failure } from '../../wire/api/api.ts'
import { parseCid, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { entryIn, type Entry, type Tree } from '../../wire/core/tree.ts'
import { encode, set } from '../grpc/protobuf.ts'
import { GrpcError, grpcErrorOf, STATUS } from '../grpc/status.ts'
import type { ActionResultBuilder, FinishedAction, DeclaredOutputs } from './action-result.ts'
import type { CasBackend } from './blob-methods.ts'
import { metadataOf } from './executed-metadata.ts'
import { MissingBlobsError, type DirEntry, type InputRootConverter } from './input-roots.ts'
import type { JobOutcome } from '../../jobs/port.ts'
import type { EncodedActionResult } from './local-result-cache.ts'
import { anyMessage } from './messages.ts'
import { withPlatformPropertyNames } from './platform.ts'
import * as proto from './fields.ts'

/** Timeout and retry interval for fetching the outputs of a failed action. */
const KEPT_MS = 3_000
const RETRY_MS = 100

export interface ResponseDeps extends CasBackend {
  readonly clock: Clock
  /** Called with the blobs that an `ActionResult` refers to, and the output tree that contains them. */
  onOutputs(tree: BlobRef, refs: readonly BlobRef[]): void
}

interface Deps extends ResponseDeps {
  readonly roots: InputRootConverter
  readonly results: ActionResultBuilder
  /** Downloads the output of a successful action, at least its listings and small files. */
  readonly receive: (output: DirEntry) => Promise<void>
}

interface Finished {
  readonly action: DeclaredOutputs
  readonly ending: JobOutcome
  readonly name: string
  readonly queuedMs: number
}

interface Outcome extends Omit<FinishedAction, 'metadata'> {
  readonly status?: number
  readonly message?: string
}

/** Builds a finished job's `ExecuteResponse` and its `ActionResult`. Throws if the job was cancelled. */
export async function responseOf(
  deps: Deps,
  { action, ending, name, queuedMs }: Finished,
  signal: AbortSignal,
): Promise<{ readonly bytes: Uint8Array; readonly result: EncodedActionResult }> {
  const { outputs, failure, attempt } = ending
  // Avoid CANCELLED, after which a client would restart the action.
  if (outputs === undefined && failure === undefined)
    throw new GrpcError(STATUS.failedPrecondition, `MESH0304: somebody has cancelled ${name}`)
  const outcome: Outcome =
    failure === undefined
      ? await succeeded(deps, outputs?.['out'])
      : { exitCode: attempt?.exitCode ?? 1, ...(await failed(deps, failure, signal)) }
  const { status = STATUS.ok, message = '' } = outcome
  const result = await deps.results.resultOf(action, {
    ...outcome,
    metadata: metadataOf(queuedMs, ending),
  })
  if (outcome.left !== undefined) deps.onOutputs(outcome.left, result.refs)
  const bytes = encode(
    set(proto.EXECUTE_RESPONSE.result, result.bytes),
    set(proto.EXECUTE_RESPONSE.cachedResult, ending.cached),
    set(proto.EXECUTE_RESPONSE.status, statusMessage(status, status === STATUS.ok ? '' : message)),
    set(proto.EXECUTE_RESPONSE.message, message),
  )
  return { bytes, result }
}

async function succeeded(deps: Deps, left: Entry | undefined): Promise<Outcome> {
  if (left?.kind !== 'dir') throw new MeshError('MESH0403', 'the action left no directory')
  await deps.receive(left)
  return { exitCode: 0, left }
}

/** Converts a failure. A nonzero exit is a normal result; other failures get an error status and partial output. */
async function failed(
  deps: Deps,
  failure: Failure,
  signal: AbortSignal,
): Promise<Omit<Outcome, 'exitCode'>> {
  const { code, logTail, job, node } = failure
  if (code === 'MESH0501') deps.roots.forget()
  const kept = await keptOf(deps, failure.kept, signal)
  const out = entryIn(kept, 'out')
  const left = out?.kind === 'dir' ? out : undefined
  if (code !== 'MESH0401') {
    const message = `${code}: ${withPlatformPropertyNames(failure.message)}; see: mesh why ${job}`
    return { left, logTail, work: entryIn(kept, 'work'), status: statusOf(failure), message }
  }
  if (left !== undefined) return { left }
  const message = `the outputs of the failed action could not be fetched from ${node}, and stderr is the end of its log; see: mesh logs ${job}`
  return { left, logTail, message }
}

/** Fetches the kept output directory of a failed build, with the script's `out` and the action's `work`. */
async function keptOf(deps: Deps, kept: string | undefined, signal: AbortSignal): Promise<Tree> {
  const digest = kept === undefined ? undefined : parseCid(kept)?.digest
  if (digest === undefined || !(await isObtained(deps, digest, signal))) return []
  const out = entryIn(await deps.roots.listing({ kind: 'dir', digest, size: 0 }), 'out')
  return out?.kind === 'dir' ? deps.roots.listing(out) : []
}

/** Fetches a failed build's directory, with retries, since a worker waits only briefly for its announcement. */
async function isObtained(deps: Deps, digest: Digest, signal: AbortSignal): Promise<boolean> {
  const untilMs = deps.clock.nowMs() + KEPT_MS
  for (;;) {
    try {
      if (await deps.obtain(digest, { size: undefined, isTree: true }, signal)) return true
    } catch (error) {
      if (!hasCode(error, 'MESH0501')) throw error
    }
    if (deps.clock.nowMs() > untilMs) return false
    await sleep(deps.clock, RETRY_MS, signal)
  }
}

/**
 * Maps a failure to a gRPC status. Clients silently retry most statuses up to ten times, but the mesh has already
 * retried, so only a lost blob or node is retryable. DEADLINE_EXCEEDED identifies a test that timed out.
 */
function statusOf({ code, limit }: Failure): number {
  if (['MESH0501', 'MESH0505', 'MESH0506'].includes(code)) return STATUS.unavailable
  return limit === 'timeout' ? STATUS.deadlineExceeded : STATUS.failedPrecondition
}

const statusMessage = (status: number, message: string, ...details: Uint8Array[]): Uint8Array =>
  encode(
    set(proto.STATUS.code, status),
    set(proto.STATUS.message, message),
    set(proto.STATUS.details, details),
  )

/** The response for an action that could not be submitted or followed. */
export function errorResponse(error: unknown): Uint8Array {
  if (error instanceof MissingBlobsError) return missingResponse(error.refs)
  const { status, message } = grpcErrorOf(error)
  return encode(set(proto.EXECUTE_RESPONSE.status, statusMessage(status, message)))
}

/** Returns the response that lists missing blobs. Clients upload them and retry. */
function missingResponse(refs: readonly BlobRef[]): Uint8Array {
  const violations = refs.map(({ digest, size }) =>
    encode(
      set(proto.PRECONDITION_FAILURE_VIOLATION.type, 'MISSING'),
      set(proto.PRECONDITION_FAILURE_VIOLATION.subject, `blobs/${digest}/${size}`),
    ),
  )
  const failure = encode(set(proto.PRECONDITION_FAILURE.violations, violations))
  const details = anyMessage('google.rpc.PreconditionFailure', failure)
  const message = `the action lacks ${plural(refs.length, 'blob')}`
  return encode(
    set(proto.EXECUTE_RESPONSE.status, statusMessage(STATUS.failedPrecondition, message, details)),
  )
}
