/**
 * Actions that clients of the Remote Execution API have run: each is a request of the mesh. A client that loses its
 * connection finds its operation again; one that does not come back ends it.
 */
import assert from 'node:assert/strict'
import { sleep, type Clock, type Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { plural } from '../../base/units.ts'
import { decisiveAttempt } from '../../wire/decisive-attempt.ts'
import {
  PRIORITY_DEFAULT,
  type AttemptView,
  type Failure,
  type JobView,
  type RequestView,
} from '../../wire/api.ts'
import { answered } from '../../wire/answered.ts'
import { parseWith } from '../../wire/cbor.ts'
import { GraphJson } from '../../wire/derivation.ts'
import { ImageView } from '../../wire/images.ts'
import { parseCid, type BlobRef, type Digest } from '../../wire/digest.ts'
import { entryIn, type Entry, type Tree } from '../../wire/tree.ts'
import { encode, set, type Message } from '../grpc/protobuf.ts'
import type { Call } from '../grpc/server.ts'
import { GrpcError, grpcErrorOf, STATUS } from '../grpc/status.ts'
import { eventsOf, type Requests } from '../requests.ts'
import { actionOf, derivationOf, type ActionDerivation } from './action-derivation.ts'
import { ActionResults, type Ended } from './action-result.ts'
import type { Blobs } from './blob-methods.ts'
import { BYTES_AS_LATIN, UNICODE, type ClientText } from './client-text.ts'
import { metadataOf } from './executed-metadata.ts'
import { InputRoots, MissingBlobs } from './input-roots.ts'
import { KnownResults } from './known-results.ts'
import {
  anyMessage,
  API,
  digestMessage,
  EXECUTE,
  EXECUTE_RESPONSE,
  EXECUTION_POLICY,
  OPERATION,
  OPERATION_METADATA,
  PRECONDITION_FAILURE,
  refOf,
  STAGE,
  STATUS_MESSAGE,
  VIOLATION,
} from './messages.ts'
import { asProperties } from './platform.ts'
import { callerOf, type Caller } from './request-metadata.ts'
import { ToldBlobs } from './told-blobs.ts'

/** A client hears of its action at least this often: some give up a connection that is silent. */
const TELL_MS = 20_000
/** An action that nobody waits for any more is ended after this: a client that lost its connection comes back sooner. */
const LEFT_MS = 10_000
/** The same where it has given up the call itself: on ^C, or at a time limit of its own, after which it asks anew. */
const GIVEN_UP_MS = 1_000
/** How long an action waits for a root that is not reached. */
const ROOT_MS = 5 * 60_000
/** How long the directories of a failed build are looked for, and how often. */
const KEPT_MS = 3_000
const RETRY_MS = 50
/** Under way; and those that have ended, for clients that lost their connection meanwhile. */
const OPERATIONS_MAX = 10_000
const ENDED_MAX = 1_000

export interface ExecutionDeps extends Blobs {
  readonly clock: Clock
  readonly random: Random
  /** What builds are for that do not say it. */
  readonly system: string
  /** Names what builds find on the nodes of the mesh. */
  readonly environments: () => Promise<string>
  /** Brings entries into the store, with all that is below them. */
  obtainAll(entries: readonly Entry[], signal: AbortSignal): Promise<void>
}

/** What is known of actions whose clients write text in one way. */
interface Speaker {
  readonly text: ClientText
  readonly roots: InputRoots
  readonly results: ActionResults
}

interface Operation {
  readonly speaker: Speaker
  readonly name: string
  readonly action: BlobRef
  /** Goes on when nobody waits for it. */
  readonly isDetached: boolean
  stage: (typeof STAGE)[keyof typeof STAGE]
  response: Uint8Array | undefined
  /** Clients that wait for it. */
  watchers: number
  leaving: Timer | undefined
  readonly abort: AbortController
  /** Woken at each change. */
  readonly listeners: Set<() => void>
}

interface Asked {
  readonly requests: Requests
  readonly request: Message
  readonly headers: Call['headers']
}

async function imageNamed(requests: Requests, name: string): Promise<ImageView> {
  try {
    const answer = await requests.ask(`/api/images/${encodeURIComponent(name)}`)
    return parseWith(ImageView, answered(answer), 'image')
  } catch (error) {
    // Clients take "not found" for a blob that they have to send, and try again.
    if (error instanceof MeshError && error.code === 'MESH0601')
      throw new MeshError('MESH0210', `${error.message}; mesh image ls lists all`, { cause: error })
    throw error
  }
}

export class Executions {
  readonly #deps: ExecutionDeps
  readonly #speakers: ReadonlyMap<ClientText, Speaker>
  readonly known: KnownResults
  readonly told = new ToldBlobs()
  readonly #operations = new Map<string, Operation>()
  /** Names of those that have ended, the first one first. */
  readonly #ended = new Set<string>()

  constructor(deps: ExecutionDeps) {
    this.#deps = deps
    this.#speakers = new Map(
      [UNICODE, BYTES_AS_LATIN].map((text) => {
        const roots = new InputRoots(deps.store, text)
        return [text, { text, roots, results: new ActionResults(deps.store, roots) }]
      }),
    )
    this.known = new KnownResults(deps)
  }

  /** Throws RESOURCE_EXHAUSTED. */
  begin({ request, headers, requests }: Asked): Operation {
    const name = randomId(this.#deps.random, 'r')
    const caller = callerOf(headers)
    return this.#start(
      { name, action: refOf(request.get(EXECUTE.action)), caller },
      requests,
      async (operation) => {
        const isFresh = request.get(EXECUTE.skipCacheLookup)
        const action = await this.#derive(operation, requests, {
          name: caller.derivation,
          isFresh,
          hasDirectories: caller.makesDirectories,
          hasCopies: caller.tellsLinks,
        })
        const { derivation } = action
        const wanted = [derivation.name]
        const graph = { v: 1, name: caller.request, derivations: [derivation], wanted }
        await requests.submit(name, {
          graph: parseWith(GraphJson, graph, 'the action'),
          priority: priorityOf(request),
          takesCopy: true,
        })
        return action
      },
    )
  }

  /** Also one that this node had before it was started again. Throws NOT_FOUND. */
  async find(
    name: string,
    { requests, headers }: Pick<Asked, 'requests' | 'headers'>,
  ): Promise<Operation> {
    const known = this.#operations.get(name)
    if (known !== undefined) return known
    const { status, body } = await requests.ask(`/api/requests/${encodeURIComponent(name)}/graph`)
    const graph = status === 200 ? parseWith(GraphJson, JSON.parse(body), 'graph') : undefined
    const [derivation] = graph?.derivations ?? []
    const action = derivation && actionOf(derivation)
    if (derivation === undefined || action === undefined)
      throw new GrpcError(STATUS.notFound, `there is no operation ${JSON.stringify(name)}`)
    const caller = callerOf(headers)
    return (
      this.#operations.get(name) ??
      this.#start({ name, action, caller }, requests, (operation) =>
        this.#derive(operation, requests, {
          name: derivation.name,
          isFresh: derivation.run.cache === false,
          hasDirectories: caller.makesDirectories,
          hasCopies: caller.tellsLinks,
        }),
      )
    )
  }

  #start(
    { name, action, caller }: Pick<Operation, 'name' | 'action'> & { readonly caller: Caller },
    requests: Requests,
    submit: (operation: Operation) => Promise<ActionDerivation>,
  ): Operation {
    if (this.#operations.size - this.#ended.size >= OPERATIONS_MAX)
      throw new GrpcError(STATUS.resourceExhausted, `${OPERATIONS_MAX} actions are under way`)
    const operation: Operation = {
      speaker: this.#speakerOf(caller),
      name,
      action,
      isDetached: caller.cancelsByCall,
      stage: STAGE.unknown,
      response: undefined,
      watchers: 0,
      leaving: undefined,
      abort: new AbortController(),
      listeners: new Set(),
    }
    this.#operations.set(name, operation)
    void this.#run(operation, requests, submit)
    return operation
  }

  #speakerOf({ text }: Caller): Speaker {
    const speaker = this.#speakers.get(text)
    assert(speaker !== undefined)
    return speaker
  }

  #derive(
    { action, speaker }: Operation,
    requests: Requests,
    options: Omit<Parameters<typeof derivationOf>[2], 'imageNamed'>,
  ): Promise<ActionDerivation> {
    return derivationOf({ ...this.#deps, roots: speaker.roots }, action, {
      ...options,
      imageNamed: (name) => imageNamed(requests, name),
    })
  }

  /** Whoever waits for it is told that it was cancelled. */
  cancel({ abort }: Operation): void {
    abort.abort(new MeshError('MESH0304', 'the client has cancelled it'))
  }

  /** What the operation is now, then what it becomes, up to its end. */
  async *watch(operation: Operation, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    operation.watchers += 1
    operation.leaving?.cancel()
    try {
      for (;;) {
        const changed = this.#change(operation, signal)
        // Its name is told once the mesh has it: a client whose connection breaks before begins anew.
        if (operation.stage !== STAGE.unknown) yield operationMessage(operation)
        if (operation.response !== undefined) return
        await changed
        signal.throwIfAborted()
      }
    } finally {
      operation.watchers -= 1
      if (operation.watchers === 0 && operation.response === undefined && !operation.isDetached) {
        const { reason }: { readonly reason: unknown } = signal
        const isGivenUp = reason instanceof GrpcError && reason.status === STATUS.cancelled
        operation.leaving = this.#deps.clock.setTimer(isGivenUp ? GIVEN_UP_MS : LEFT_MS, () =>
          operation.abort.abort(new MeshError('MESH0304', 'the client left')),
        )
      }
    }
  }

  /** Resolves when it has changed, when it is time to say something, or when nobody listens. */
  #change({ listeners }: Operation, signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const done = (): void => {
        listeners.delete(done)
        signal.removeEventListener('abort', done)
        timer.cancel()
        resolve()
      }
      const timer = this.#deps.clock.setTimer(TELL_MS, done)
      listeners.add(done)
      signal.addEventListener('abort', done, { once: true })
    })
  }

  async #run(
    operation: Operation,
    requests: Requests,
    submit: (operation: Operation) => Promise<ActionDerivation>,
  ): Promise<void> {
    try {
      const action = await submit(operation)
      operation.stage = STAGE.queued
      wake(operation)
      const { ended, job } = await this.#follow(operation, requests)
      const attempt = decisiveAttempt(job?.attempts ?? [])
      const isCached = job?.cached === true
      const { speaker } = operation
      const response = {
        digest: operation.action.digest,
        speaker,
        action,
        ended,
        attempt,
        isCached,
      }
      operation.response =
        ended.state === 'done'
          ? await this.#done(operation, response)
          : await this.#failed(operation, response)
    } catch (error) {
      operation.response =
        error instanceof MissingBlobs ? missingResponse(error.refs) : failedResponse(error)
    }
    operation.stage = STAGE.completed
    wake(operation)
    this.#ended.add(operation.name)
    for (const name of this.#ended) {
      if (this.#ended.size <= ENDED_MAX) return
      this.#ended.delete(name)
      this.#operations.delete(name)
    }
  }

  async #follow(
    operation: Operation,
    requests: Requests,
  ): Promise<{ readonly ended: RequestView; readonly job: JobView | undefined }> {
    const { signal } = operation.abort
    const cancel = (): void => void requests.cancel(operation.name).catch(() => undefined)
    // Its client may have left before the mesh had it.
    if (signal.aborted) cancel()
    else signal.addEventListener('abort', cancel, { once: true })
    let job: JobView | undefined
    let givingUp: Timer | undefined
    try {
      for await (const event of eventsOf(requests.events(operation.name, signal))) {
        if (event.type === 'end') return { ended: event.request, job }
        if (event.type === 'request') {
          givingUp?.cancel()
          const isKeptHere = event.request.accepted === 'local'
          givingUp = isKeptHere ? this.#giveUpLater(operation) : undefined
        }
        if (event.type !== 'job') continue
        job = event.job
        const stage = job.state === 'running' ? STAGE.executing : STAGE.queued
        if (stage === operation.stage) continue
        operation.stage = stage
        wake(operation)
      }
    } finally {
      givingUp?.cancel()
    }
    signal.throwIfAborted()
    throw new MeshError('MESH0505', `the events of ${operation.name} ended early`)
  }

  /** Clients do not show what an action waits for: without an end, nobody would hear that the root is lost. */
  #giveUpLater({ abort }: Operation): Timer {
    const message = `MESH0120: the root was not reached for ${ROOT_MS / 60_000} min; see: mesh status`
    return this.#deps.clock.setTimer(ROOT_MS, () =>
      abort.abort(new GrpcError(STATUS.failedPrecondition, message)),
    )
  }

  async #done(operation: Operation, response: Response): Promise<Uint8Array> {
    const [left] = Object.values(response.ended.outputs).flatMap((made) => Object.values(made))
    if (left?.kind !== 'dir') throw new MeshError('MESH0403', 'the action left no directory')
    await this.#deps.obtainAll([left], operation.abort.signal)
    return this.#respond(response, { exitCode: 0, left })
  }

  /** A command that failed is an answer; all else is an error, with what the command has printed until then. */
  async #failed(operation: Operation, response: Response): Promise<Uint8Array> {
    const [failure] = response.ended.failures
    // A client would begin a cancelled action anew.
    if (failure === undefined)
      throw new GrpcError(
        STATUS.failedPrecondition,
        `MESH0304: somebody has cancelled the request ${operation.name}`,
      )
    const { roots } = operation.speaker
    if (failure.code === 'MESH0501') roots.forget()
    const kept = await this.#keptOf(roots, failure.kept, operation.abort.signal)
    const left = entryIn(kept, 'out')
    const exitCode = response.attempt?.exitCode ?? 1
    const ended = {
      exitCode,
      left: left?.kind === 'dir' ? left : undefined,
      logTail: failure.logTail,
    }
    if (failure.code === 'MESH0401') return this.#respond(response, ended)
    const message = `${failure.code}: ${asProperties(failure.message)}; see: mesh why ${failure.job}`
    const work = entryIn(kept, 'work')
    return this.#respond(response, { ...ended, work, status: statusOf(failure), message })
  }

  /** What a failed build has left in its directory for outputs: `out` of the script, and `work` of the action. */
  async #keptOf(roots: InputRoots, kept: string | undefined, signal: AbortSignal): Promise<Tree> {
    const digest = kept === undefined ? undefined : parseCid(kept)?.digest
    if (digest === undefined || !(await this.#isObtained(digest, signal))) return []
    const listing = await roots.listing({ kind: 'dir', digest, size: 0 })
    const out = entryIn(listing, 'out')
    return out?.kind === 'dir' ? roots.listing(out) : []
  }

  /** The mesh hears of what a node keeps a moment after it hears of the failure. */
  async #isObtained(digest: Digest, signal: AbortSignal): Promise<boolean> {
    const { clock } = this.#deps
    const untilMs = clock.nowMs() + KEPT_MS
    const options = { size: undefined, isTree: true }
    while ((await this.#deps.obtain(digest, options, signal)) === undefined) {
      if (clock.nowMs() > untilMs) return false
      await sleep(clock, RETRY_MS, signal)
    }
    return true
  }

  async #respond(
    { digest, speaker, action, ended, attempt, isCached }: Response,
    {
      status = STATUS.ok,
      message = '',
      ...left
    }: Omit<Ended, 'metadata'> & {
      readonly status?: number
      readonly message?: string
    },
  ): Promise<Uint8Array> {
    const metadata = metadataOf(ended, attempt)
    const result = await speaker.results.resultOf(action, { ...left, metadata })
    this.told.add(result.refs)
    const { run, image } = action.derivation
    // The name of an image may stand for another tomorrow: the mesh knows the result by the image itself.
    const isLasting = run.cache !== false && image === undefined
    if (left.exitCode === 0 && status === STATUS.ok && isLasting)
      await this.known.add(digest, result, speaker)
    return encode(
      set(EXECUTE_RESPONSE.result, result.bytes),
      set(EXECUTE_RESPONSE.isCached, isCached),
      set(EXECUTE_RESPONSE.status, statusMessage(status, message)),
      set(EXECUTE_RESPONSE.message, message),
    )
  }
}

interface Response {
  /** Of the action, as its client knows it. */
  readonly digest: Digest
  readonly speaker: Speaker
  readonly action: ActionDerivation
  readonly ended: RequestView
  readonly attempt: AttemptView | undefined
  readonly isCached: boolean
}

function wake({ listeners }: Operation): void {
  for (const listener of listeners) listener()
}

export function operationMessage({ name, action, stage, response }: Operation): Uint8Array {
  const metadata = encode(
    set(OPERATION_METADATA.stage, stage),
    set(OPERATION_METADATA.action, digestMessage(action)),
  )
  return encode(
    set(OPERATION.name, name),
    set(OPERATION.metadata, anyMessage(`${API}.ExecuteOperationMetadata`, metadata)),
    set(OPERATION.isDone, response !== undefined),
    set(
      OPERATION.response,
      response === undefined ? undefined : anyMessage(`${API}.ExecuteResponse`, response),
    ),
  )
}

/** Smaller numbers come first there, and greater ones here. */
function priorityOf(request: Message): number {
  const priority = request.get(EXECUTE.policy)?.get(EXECUTION_POLICY.priority) ?? 0
  return Math.min(100, Math.max(0, PRIORITY_DEFAULT - priority))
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
    set(STATUS_MESSAGE.code, status),
    set(STATUS_MESSAGE.message, message),
    set(STATUS_MESSAGE.details, details),
  )

function failedResponse(error: unknown): Uint8Array {
  const { status, message } = grpcErrorOf(error)
  return encode(set(EXECUTE_RESPONSE.status, statusMessage(status, message)))
}

/** Clients upload what is named here, and try again. */
function missingResponse(refs: readonly BlobRef[]): Uint8Array {
  const violations = refs.map(({ digest, size }) =>
    encode(set(VIOLATION.type, 'MISSING'), set(VIOLATION.subject, `blobs/${digest}/${size}`)),
  )
  const failure = encode(set(PRECONDITION_FAILURE.violations, violations))
  const details = anyMessage('google.rpc.PreconditionFailure', failure)
  const message = `the action lacks ${plural(refs.length, 'blob')}`
  return encode(
    set(EXECUTE_RESPONSE.status, statusMessage(STATUS.failedPrecondition, message, details)),
  )
}
