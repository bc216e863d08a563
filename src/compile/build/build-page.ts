/** Keeps the request of a `mesh with` command open, tells the root where the build comes from, and gives its verdict. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { deadline, type Timer } from '../../base/clock.ts'
import { Redactor } from '../../base/credentials.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import type { Client } from '../../client/api/client.ts'
import type { Context } from '../../client/invocation/context.ts'
import { RequestView } from '../../wire/api/api.ts'
import type { BuildDetails, BuildUpdate, BuildVerdict } from '../../wire/jobs/build-details.ts'
import { buildDetailsOf } from '../../wire/jobs/build-origin.ts'
import type { BuildStats } from './build-log.ts'
import type { BuildIdentity } from './identity.ts'

const HEARTBEAT_MS = 60_000
const GIT_MS_MAX = 10_000

export class BuildPage implements Disposable {
  readonly #client: Client
  readonly #identity: BuildIdentity
  readonly #details: Promise<BuildDetails>
  readonly #ended = new AbortController()
  #timer: Timer | undefined

  constructor(client: Client, identity: BuildIdentity, words: readonly string[]) {
    this.#client = client
    this.#identity = identity
    this.#details = readDetails(client.context, words)
    this.#beat()
  }

  /** Returns whether the root has the verdict. A root of version 0.1 takes none. */
  async end(verdict: BuildVerdict, report: BuildStats, limitMs: number): Promise<boolean> {
    this.#timer?.cancel()
    using limit = deadline(
      this.#client.context.clock,
      limitMs,
      () => new Error('the root is silent'),
    )
    const ids = new Set([this.#identity.id, ...report.requests])
    // The requests of a build that fell back were closed long before its end.
    const durationMs = report.fallbacks && report.timing?.elapsedMs
    const timed = durationMs === undefined ? verdict : { ...verdict, durationMs }
    const sent = Promise.all([...ids].map((id) => this.#send({ id, verdict: timed, report })))
    const isSent = await raceWithAbort(sent, limit.signal).then(
      () => true,
      () => false,
    )
    this.#ended.abort()
    return isSent
  }

  [Symbol.dispose](): void {
    this.#timer?.cancel()
    this.#ended.abort()
  }

  #beat(): void {
    // The build does not depend on its page.
    this.#send({ id: this.#identity.id }).catch(() => undefined)
    this.#timer = this.#client.context.clock.setTimer(HEARTBEAT_MS, () => this.#beat())
  }

  async #send(update: Omit<BuildUpdate, 'title'>): Promise<void> {
    const body = { ...update, title: this.#identity.name, details: await this.#details }
    await this.#client.call('POST /api/builds', RequestView, {
      body,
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
