/** The `ExecuteResponse` of an action whose job has ended. */
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { plural } from '../../base/units.ts'
import type { Failure } from '../../wire/api/api.ts'
import { parseCid, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { entryIn, type Entry, type Tree } from '../../wire/core/tree.ts'
import { encode, set } from '../grpc/protobuf.ts'
import { GrpcError, grpcErrorOf, STATUS } from '../grpc/status.ts'
import type { ActionResults, Ended, Wanted } from './action-result.ts'
import type { Blobs } from './blob-methods.ts'
import { metadataOf } from './executed-metadata.ts'
import { MissingBlobs, type InputRoots } from './input-roots.ts'
import type { Ending } from '../../jobs/port.ts'
import type { Result } from './known-results.ts'
import { anyMessage } from './messages.ts'
import { asProperties } from './platform.ts'
import * as proto from './fields.ts'

/** How long the outputs of a failed action are looked for, and how often. */
const KEPT_MS = 3_000
const RETRY_MS = 100

export interface ResponseDeps extends Blobs {
  readonly clock: Clock
  /** Called with the blobs that a result names, and the tree of the mesh that has them. */
  onOutputs(tree: BlobRef, refs: readonly BlobRef[]): void
  /** Brings entries into the store, with all that is below them. */
  obtainAll(entries: readonly Entry[], signal: AbortSignal): Promise<void>
}

interface Deps extends ResponseDeps {
  readonly roots: InputRoots
  readonly results: ActionResults
}

interface Finished {
  readonly action: Wanted
  readonly ending: Ending
  /** The name of the operation. */
  readonly name: string
  readonly queuedMs: number
}

interface Outcome extends Omit<Ended, 'metadata'> {
  readonly status?: number
  readonly message?: string
}

/** `result` is the `ActionResult` in the response. Throws for a job that was cancelled. */
export async function responseOf(
  deps: Deps,
  { action, ending, name, queuedMs }: Finished,
  signal: AbortSignal,
): Promise<{ readonly bytes: Uint8Array; readonly result: Result }> {
  const { outputs, failure, attempt } = ending
  // After CANCELLED a client would begin the action anew.
  if (outputs === undefined && failure === undefined)
    throw new GrpcError(STATUS.failedPrecondition, `MESH0304: somebody has cancelled ${name}`)
  const outcome: Outcome =
    failure === undefined
      ? await succeeded(deps, outputs?.['out'], signal)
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

async function succeeded(
  deps: Deps,
  left: Entry | undefined,
  signal: AbortSignal,
): Promise<Outcome> {
  if (left?.kind !== 'dir') throw new MeshError('MESH0403', 'the action left no directory')
  await deps.obtainAll([left], signal)
  return { exitCode: 0, left }
}

/** A command that failed is an answer; all else is an error, with what the command has printed until then. */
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
    const message = `${code}: ${asProperties(failure.message)}; see: mesh why ${job}`
    return { left, logTail, work: entryIn(kept, 'work'), status: statusOf(failure), message }
  }
  if (left !== undefined) return { left }
  const message = `the outputs of the failed action could not be fetched from ${node}, and stderr is the end of its log; see: mesh logs ${job}`
  return { left, logTail, message }
}

/** What a failed build has left in its directory for outputs: `out` of the script, and `work` of the action. */
async function keptOf(deps: Deps, kept: string | undefined, signal: AbortSignal): Promise<Tree> {
  const digest = kept === undefined ? undefined : parseCid(kept)?.digest
  if (digest === undefined || !(await isObtained(deps, digest, signal))) return []
  const out = entryIn(await deps.roots.listing({ kind: 'dir', digest, size: 0 }), 'out')
  return out?.kind === 'dir' ? deps.roots.listing(out) : []
}

/** The mesh hears of what a node keeps a moment after it hears of the failure. */
async function isObtained(deps: Deps, digest: Digest, signal: AbortSignal): Promise<boolean> {
  const untilMs = deps.clock.nowMs() + KEPT_MS
  for (;;) {
    try {
      if (await deps.obtain(digest, { size: undefined, isTree: true, isDue: true }, signal))
        return true
    } catch (error) {
      if (!hasCode(error, 'MESH0501')) throw error
    }
    if (deps.clock.nowMs() > untilMs) return false
    await sleep(deps.clock, RETRY_MS, signal)
  }
}

/**
 * Clients try again after nearly every status, up to ten times and without a word to their user. The mesh has done so by
 * itself where that helps: all but a lost blob or machine is told by a status after which they do not. A client tells a test
 * that ran for too long from one that could not be run by DEADLINE_EXCEEDED.
 */
function statusOf({ code, message }: Failure): number {
  if (['MESH0501', 'MESH0505', 'MESH0506'].includes(code)) return STATUS.unavailable
  const isTooLong = code === 'MESH0402' && message.includes('run.timeout')
  return isTooLong ? STATUS.deadlineExceeded : STATUS.failedPrecondition
}

const statusMessage = (status: number, message: string, ...details: Uint8Array[]): Uint8Array =>
  encode(
    set(proto.STATUS.code, status),
    set(proto.STATUS.message, message),
    set(proto.STATUS.details, details),
  )

/** The response for an action that could not be submitted or followed. */
export function errorResponse(error: unknown): Uint8Array {
  if (error instanceof MissingBlobs) return missingResponse(error.refs)
  const { status, message } = grpcErrorOf(error)
  return encode(set(proto.EXECUTE_RESPONSE.status, statusMessage(status, message)))
}

/** Clients upload what is named here, and try again. */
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
