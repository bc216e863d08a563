/** Keeps the request of a `mesh with` command open, tells the root where the build comes from, and gives its verdict. */
import { execFile } from 'node:child_process'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { promisify } from 'node:util'
import { deadline, type Timer } from '../../base/clock.ts'
import { Redactor } from '../../base/credentials.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { Context } from '../../client/invocation/context.ts'
import { RequestView } from '../../wire/api/api.ts'
import type { BuildDetails, BuildUpdate, BuildVerdict } from '../../wire/jobs/build-details.ts'
import { buildDetailsOf } from '../../wire/jobs/build-origin.ts'
import type { BuildStats } from './build-log.ts'
import type { BuildIdentity } from './identity.ts'
import type { MeshContact } from './mesh-contact.ts'

const HEARTBEAT_MS = 60_000
/** A shorter build gets its page only at its end, since git and the root would compete with its first compiles. */
const FIRST_BEAT_MS = 3_000
const RETRY_MS = 3_000
/** A command waits this long from its start for the mesh, or the shorter time if that was silent the last time too. */
const ANSWER_MS = { usual: 3_000, again: 200 }
const GIT_MS_MAX = 10_000

export class BuildPage implements Disposable {
  /** The first call for the mesh's status. Resolves to whether the mesh has a root, or rejects with the node's error. */
  readonly contacted: Promise<boolean>
  readonly #context: Context
  readonly #mesh: MeshContact
  readonly #identity: BuildIdentity
  readonly #words: readonly string[]
  readonly #startMs: number
  readonly #ended = new AbortController()
  #details: Promise<BuildDetails> | undefined
  #hasRoot: Promise<boolean>
  #timer: Timer
  #isEnding = false

  constructor(
    context: Context,
    mesh: MeshContact,
    { identity, words }: { readonly identity: BuildIdentity; readonly words: readonly string[] },
  ) {
    this.#context = context
    this.#mesh = mesh
    this.#identity = identity
    this.#words = words
    this.#startMs = context.clock.nowMs()
    this.contacted = mesh.askStatus()
    // The compiles report errors of the mesh.
    this.#hasRoot = this.contacted.catch(() => false)
    this.#timer = context.clock.setTimer(FIRST_BEAT_MS, () => void this.#beat())
  }

  /** Call after the command. Returns false if the mesh is still silent. */
  async hasAnswered(): Promise<boolean> {
    const { clock } = this.#context
    const sinceStartMs = ANSWER_MS[this.#mesh.recall('was silent') === 'true' ? 'again' : 'usual']
    const settled = Promise.allSettled([this.contacted]).then(() => true)
    const limitMs = this.#startMs + sinceStartMs - clock.nowMs()
    const isSettled = await withTimeoutFallback(clock, settled, { limitMs, late: false })
    this.#mesh.remember('was silent', String(!isSettled))
    return isSettled
  }

  /** Returns whether the root has the verdict. */
  async end(verdict: BuildVerdict, report: BuildStats, limitMs: number): Promise<boolean> {
    this.#timer.cancel()
    this.#isEnding = true
    using limit = deadline(this.#context.clock, limitMs, () => new Error('the root is silent'))
    const ids = new Set([this.#identity.id, ...report.requests])
    // The page may be opened only now, and the requests of a build that fell back were closed long before its end.
    const isTimed = report.fallbacks !== undefined || report.requests.length === 0
    const timed = isTimed
      ? { ...verdict, durationMs: Math.round(this.#context.clock.nowMs() - this.#startMs) }
      : verdict
    const send = async (): Promise<boolean> => {
      // This process ends its command first.
      await nextTurn()
      if (!(await this.#hasRoot)) return false
      await Promise.all([...ids].map((id) => this.#send({ id, verdict: timed, report })))
      return true
    }
    const isSent = await raceWithAbort(send(), limit.signal).catch(() => false)
    this.#ended.abort()
    return isSent
  }

  [Symbol.dispose](): void {
    this.#timer.cancel()
    this.#ended.abort()
  }

  async #beat(): Promise<void> {
    const hasRoot =
      (await this.#hasRoot) || (await (this.#hasRoot = this.#mesh.askStatus().catch(() => false)))
    if (this.#ended.signal.aborted || this.#isEnding) return
    // The build does not depend on its page.
    if (hasRoot) this.#send({ id: this.#identity.id }).catch(() => undefined)
    const delayMs = hasRoot ? HEARTBEAT_MS : RETRY_MS
    this.#timer = this.#context.clock.setTimer(delayMs, () => void this.#beat())
  }

  async #send(update: Omit<BuildUpdate, 'title'>): Promise<void> {
    const details = await (this.#details ??= readDetails(this.#context, this.#words))
    using client = await this.#mesh.connect()
    await client.call('POST /api/builds', RequestView, {
      body: { ...update, title: this.#identity.name, details },
      isTriedOnce: true,
      signal: this.#ended.signal,
    })
  }
}

async function readDetails({ cwd, env }: Context, words: readonly string[]): Promise<BuildDetails> {
  const git = (...args: string[]): Promise<string[]> =>
    promisify(execFile)('git', args, { cwd, env, timeout: GIT_MS_MAX }).then(
      ({ stdout }) => stdout.split('\n'),
      () => [], // git is missing, or this is no checkout.
    )
  const [[commit, branch], [repository]] = await Promise.all([
    git('rev-parse', 'HEAD', '--abbrev-ref', 'HEAD'),
    git('config', 'remote.origin.url'),
  ])
  const command = Redactor.ofVariables(env).learn(words).words(words).map(quoteIfNeeded).join(' ')
  return buildDetailsOf(
    { command, repository, commit, branch: branch === 'HEAD' ? undefined : branch },
    env,
  )
}
