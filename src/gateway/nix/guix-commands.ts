/**
 * The commands that Guix's build hook (cli/commands/guix-offload.scm) needs beside those of a remote builder of Nix.
 * Users keep copies of the hook, so a command never changes; a new meaning gets a new number.
 */
import type { Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { buildLimitsOf } from '../../nix/builds/build-limits.ts'
import { parseDerivation } from '../../nix/derivations/derivation-text.ts'
import { hasBuiltinBuilder } from '../../nix/derivations/download.ts'
import {
  nameOfDerivation,
  NIX_BUILD_TIME_LIMITS,
  toMeshDerivation,
} from '../../nix/graphs/mesh-derivation.ts'
import { hashPartOfPath } from '../../nix/encoding/store-path.ts'
import { refOfBytes } from '../../wire/core/digest.ts'
import { encodeFields, type CommandField, type CommandReader } from './command-reader.ts'
import type { Graph } from '../../wire/jobs/derivation.ts'
import { RemoteNixStore } from './remote-nix-store.ts'
import { LOOKUPS_AT_ONCE, type BuildObserver, type NixClient, type ServeDeps } from './session.ts'
import { buildDerivation, STATUS } from './single-build.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { packageVersion } from '../../io/package-version.ts'

export const GUIX_COMMAND = { offer: 100, obtain: 101, build: 102 } as const
/** Begins a refusal that the daemon should answer with the same offer later. */
const POSTPONED = 'for now, '
/** Accepts an offer, and asks for the `.drv` file with its closure. */
const WITH_DERIVATIONS = 'send the derivations'
/** The minor version of the protocol that the hook announces. An installed hook outlasts mesh's upgrades. */
const HOOK_MINOR = 6
/** After this long, the root is checked. The hook gives up after 15 s. */
const OFFER_MS = 2_000

export class GuixCommands {
  readonly #deps: ServeDeps
  readonly #client: NixClient
  readonly #reader: CommandReader
  readonly #minor: number
  /** Whether the hook was asked for derivations, which prove the paths of its outputs. */
  #sendsDerivations = false

  constructor(
    deps: ServeDeps,
    client: NixClient,
    { reader, minor }: { readonly reader: CommandReader; readonly minor: number },
  ) {
    this.#minor = minor
    this.#deps = deps
    this.#client = client
    this.#reader = reader
  }

  /** Responds with the reason why the mesh cannot build a derivation, with an empty text, or with `WITH_DERIVATIONS`. */
  async offer(): Promise<void> {
    const path = await this.#reader.path()
    const text = await this.#reader.text()
    if (this.#minor < HOOK_MINOR)
      return this.#send(
        `this hook is too old for mesh ${packageVersion()} on its node: install the output of mesh guix-offload again`,
      )
    const refusing = this.#refusalOf(path, text).catch(messageOf)
    const late = { limitMs: OFFER_MS, late: undefined }
    const refusal = await withTimeoutFallback<string | undefined>(this.#deps.clock, refusing, late)
    const absence =
      refusal === '' || refusal === WITH_DERIVATIONS ? undefined : await this.#deps.rootAbsence()
    if (absence === undefined) return this.#send(await refusing)
    await this.#send(absence.isRecent ? POSTPONED + absence.reason : absence.reason)
  }

  async #refusalOf(path: string, text: string): Promise<string> {
    const derivation = parseDerivation(text, path)
    if (hasBuiltinBuilder(derivation))
      return `the builder ${derivation.builder} is part of guix-daemon`
    const bytes = Buffer.from(text, 'latin1')
    const name = nameOfDerivation(path)
    // The inputs have no say in which nodes match.
    const job = toMeshDerivation(derivation, {
      name,
      recipe: { kind: 'file', ...refOfBytes(bytes), executable: false },
      inputs: {},
      run: NIX_BUILD_TIME_LIMITS,
      where: path,
    })
    const { unsatisfiable = [], derivations } = await this.#deps.dryRun({
      v: 1,
      name,
      derivations: [job],
      wanted: [name],
    })
    if (unsatisfiable.length > 0) return derivations[0]?.reason ?? 'no node matches'
    if ((await this.#deps.rights()).maySupply) return ''
    this.#sendsDerivations = true
    return WITH_DERIVATIONS
  }

  /** Brings the contents of store paths to this node, and responds with 1 if the mesh has them all. */
  async obtain(): Promise<void> {
    const { objects, keep } = this.#deps
    const paths = await this.#reader.paths()
    const found = await mapLimited(paths, LOOKUPS_AT_ONCE, async (path) => {
      const object = await objects.findWhole(hashPartOfPath(path), this.#client.signal)
      keep([path])
      return object?.path === path
    })
    await this.#send(found.every(Boolean) ? 1 : 0)
  }

  /**
   * Builds a derivation from its direct inputs. Responds with pairs of an event and its text: `started`, `log` and
   * `notice`, and last `failed`, `timed-out` or `error`, or `built` without a text.
   */
  async build(): Promise<void> {
    const path = await this.#reader.path()
    const parsed = parseDerivation(await this.#reader.text(), path)
    const derivation = { ...parsed, inputSources: await this.#reader.paths() }
    const maxSilentMs = (await this.#reader.number()) * 1000
    const timeoutMs = (await this.#reader.number()) * 1000
    // Guix has no limit on logs.
    const limits = buildLimitsOf({ timeoutMs, maxSilentMs, maxLogBytes: 0 })
    let reminder: Timer | undefined
    // The daemon kills a silent hook, but a job is also silent in the queue. The worker limits the builder's silence.
    const remindLater = (): void => {
      reminder?.cancel()
      if (maxSilentMs === 0) return
      reminder = this.#deps.clock.setTimer(maxSilentMs / 2, () =>
        notice(`${nameOfDerivation(path)} is still queued or building: mesh jobs`),
      )
    }
    const event = (kind: string, text: string | Uint8Array): Promise<void> => {
      remindLater()
      return this.#send(kind, text)
    }
    // A write fails only if the client has left, which cancels the build.
    const notice = (text: string): void => void event('notice', text).catch(() => undefined)
    remindLater()
    const run = { ...NIX_BUILD_TIME_LIMITS, ...limits }
    const observer: BuildObserver = {
      signal: this.#client.signal,
      notice,
      async started(started, node) {
        if (node !== '')
          await (started === path
            ? event('started', node)
            : event('notice', `building ${started} on ${node}`))
        return { write: (bytes) => event('log', bytes), end: async () => undefined }
      },
    }
    const planWhole = async (): Promise<Graph> => {
      const graph = await new RemoteNixStore(this.#deps, observer).graphOf(path)
      const derivations = graph.derivations.map((job) =>
        job.where === path ? { ...job, run } : job,
      )
      return { ...graph, derivations }
    }
    const [status, message = ''] = await buildDerivation(
      this.#deps,
      { path, derivation, run },
      observer,
      this.#sendsDerivations ? planWhole : undefined,
    ).finally(() => reminder?.cancel())
    if (status === STATUS.built) return this.#send('built')
    const end =
      status === STATUS.failed ? 'failed' : status === STATUS.timedOut ? 'timed-out' : 'error'
    await this.#send(end, message)
  }

  #send(...fields: readonly CommandField[]): Promise<void> {
    return this.#client.write(encodeFields(fields))
  }
}
