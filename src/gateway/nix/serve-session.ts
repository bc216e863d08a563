/**
 * Serves Nix's remote builder protocol (`nix-store --serve`), which Hydra and the build hook for Guix also use.
 *
 * A path is valid if any node has it, so that a client uploads only the paths that the whole mesh lacks.
 */
import { MeshError } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { buildLimitsOf, type BuildLimits } from '../../nix/builds/build-limits.ts'
import { shownLinesOf } from '../../nix/builds/builder-messages.ts'
import { NIX_BUILD_TIME_LIMITS } from '../../nix/graphs/mesh-derivation.ts'
import { nixHash } from '../../nix/caches/narinfo.ts'
import { isDerivation } from '../../nix/encoding/store-path.ts'
import {
  CommandReader,
  deriverPathOf,
  encodeFields,
  type CommandField,
  type PathInfo,
} from './command-reader.ts'
import { errorTextOf } from './daemon-messages.ts'
import { DAEMON_CLIENT_MAGIC, parseTarget, serveDaemonProtocol } from './daemon-session.ts'
import { GUIX_COMMAND, GuixCommands } from './guix-commands.ts'
import { lineLog } from './line-log.ts'
import { RemoteNixStore } from './remote-nix-store.ts'
import { LOOKUPS_AT_ONCE, type BuildObserver, type NixClient, type ServeDeps } from './session.ts'
import { buildDerivation, STATUS } from './single-build.ts'
import type { UploadedObject } from './nix-objects.ts'

const CLIENT_MAGIC = 0x390c9deb
const SERVER_MAGIC = 0x5452eecb
/** Protocol version 2.5, which all clients since Nix 2.4 support. Later additions are not needed. */
const VERSION = (2 << 8) | 5
/** Nix announces at least 2.7 since its version 2.4, and Hydra's queue runner at most 2.6. */
const NIX_MINOR_MIN = 7

/** Serves commands until EOF, in the protocol that the client starts. Throws MESH0210 on a protocol error. */
export async function serveNix(deps: ServeDeps, client: NixClient): Promise<void> {
  const reader = new CommandReader(client.input)
  const magic = await reader.number()
  if (magic === DAEMON_CLIENT_MAGIC) return serveDaemonProtocol(deps, client, reader)
  if (magic !== CLIENT_MAGIC)
    throw new MeshError(
      'MESH0210',
      'the client does not speak the protocol of nix-store --serve or nix-daemon',
    )
  await client.write(encodeFields([SERVER_MAGIC, VERSION]))
  const minor = (await reader.number()) & 0xff
  const session = new Session(deps, client, { reader, minor })
  while (!(await reader.isAtEnd())) await session.answer(await reader.command())
}

class Session {
  readonly #deps: ServeDeps
  readonly #client: NixClient
  readonly #reader: CommandReader
  readonly #minor: number
  readonly #isNix: boolean
  readonly #nixStore: RemoteNixStore
  readonly #guix: GuixCommands

  constructor(
    deps: ServeDeps,
    client: NixClient,
    { reader, minor }: { readonly reader: CommandReader; readonly minor: number },
  ) {
    this.#deps = deps
    this.#client = client
    this.#reader = reader
    this.#minor = Math.min(minor, VERSION & 0xff)
    this.#isNix = minor >= NIX_MINOR_MIN
    this.#nixStore = new RemoteNixStore(deps, observerOf(client, { readsMessages: false }))
    this.#guix = new GuixCommands(deps, client, { reader, minor })
  }

  async answer(command: number): Promise<void> {
    switch (command) {
      case 1:
        return this.#queryValidPaths()
      case 2:
        return this.#queryPathInfos()
      case 3:
        return this.#dumpStorePath()
      case 4:
        return this.#importPaths()
      case 6:
        return this.#buildPaths()
      case 7:
        return this.#queryClosure()
      case 8:
        return this.#buildDerivation()
      case 9:
        return this.#addToStoreNar()
      case GUIX_COMMAND.offer:
        return this.#guix.offer()
      case GUIX_COMMAND.obtain:
        return this.#guix.obtain()
      case GUIX_COMMAND.build:
        return this.#guix.build()
      default:
        throw new MeshError('MESH0210', `the mesh does not answer command ${command} of Nix`)
    }
  }

  async #queryValidPaths(): Promise<void> {
    await this.#reader.number() // The `lock` flag is ignored: valid paths are kept in any case.
    await this.#reader.number() // The `substitute` flag is ignored: paths are substituted on demand.
    const paths = await this.#reader.texts()
    // Nix uploads what a failing upstream cannot confirm.
    const found = await this.#deps.objects.locate(paths, this.#client.signal, { fallback: true })
    this.#deps.keep(found.keys())
    await this.#send([paths.filter((path) => found.has(path))])
  }

  async #queryPathInfos(): Promise<void> {
    const fields: CommandField[] = []
    for (const info of await this.#describe(await this.#reader.paths())) {
      const { path, nar, references, upload } = info
      fields.push(path, deriverPathOf(info), references, nar.sizeBytes, nar.sizeBytes)
      if (this.#minor >= 4)
        fields.push(`sha256:${nixHash(nar)}`, upload.contentAddress ?? '', upload.signatures)
    }
    await this.#send([...fields, ''])
  }

  async #queryClosure(): Promise<void> {
    const includesOutputs = (await this.#reader.number()) !== 0
    const all = new Set(await this.#reader.paths())
    for (let next = [...all]; next.length > 0;) {
      const found = await this.#describe(next)
      const [missing] = new Set(next).difference(new Set(found.map(({ path }) => path)))
      if (missing !== undefined) throw new MeshError('MESH0501', `no node has ${missing}`)
      const outputs = includesOutputs ? await this.#validOutputsOf(next.filter(isDerivation)) : []
      const named = new Set([...found.flatMap(({ references }) => references), ...outputs])
      next = [...named.difference(all)]
      for (const path of next) all.add(path)
    }
    await this.#send([[...all]])
  }

  /** Omits the paths that are not valid. */
  async #describe(paths: readonly string[]): Promise<Required<PathInfo>[]> {
    const infos = await mapLimited(paths, LOOKUPS_AT_ONCE, (path) => this.#nixStore.describe(path))
    return infos.filter((info) => info !== undefined)
  }

  async #validOutputsOf(derivations: readonly string[]): Promise<string[]> {
    const outputs = await mapLimited(derivations, LOOKUPS_AT_ONCE, async (path) => {
      const { derivation } = await this.#nixStore.readDerivation(path)
      return derivation.outputs.map((output) => output.path)
    })
    return this.#nixStore.validPaths(outputs.flat())
  }

  async #dumpStorePath(): Promise<void> {
    const object = await this.#nixStore.obtain(await this.#reader.path())
    this.#deps.keep([object.path])
    await this.#deps.objects.pourArchive(object, this.#client.write, this.#client.signal)
  }

  /** Receives the inputs of a build of Hydra. */
  async #importPaths(): Promise<void> {
    const batch: UploadedObject[] = []
    for (let hasMore = true; hasMore;) {
      hasMore = (await this.#reader.number(1)) === 1
      if (hasMore) batch.push(await this.#reader.exportedObject(this.#deps.store))
      // Concurrent uploads share their queries to the coordinator.
      if (!hasMore || batch.length === LOOKUPS_AT_ONCE)
        await mapLimited(batch.splice(0), LOOKUPS_AT_ONCE, (object) => this.#upload(object))
    }
    await this.#send([1])
  }

  async #addToStoreNar(): Promise<void> {
    await this.#upload(await this.#reader.object(await this.#reader.pathInfo(), this.#deps.store))
    await this.#send([1])
  }

  /** This protocol does not say whether an upload is the input of a build, so each may be private. */
  async #upload(object: UploadedObject): Promise<void> {
    const { objects, announce, keep } = this.#deps
    await objects.upload(object, announce, this.#client.signal, { mayBePrivate: true })
    keep([object.path])
  }

  async #buildPaths(): Promise<void> {
    // In this protocol, a `.drv` path without outputs stands for all of them.
    const targets = (await this.#reader.texts())
      .map((text) => (isDerivation(text) ? `${text}!*` : text))
      .map(parseTarget)
    const limits = await this.#readLimits()
    try {
      await this.#nixStore.build(targets, limits)
    } catch (error) {
      this.#client.signal.throwIfAborted()
      // `nix-store --serve` sends its exit code here, but Nix reads a build status, and its newest version rejects other numbers.
      const status = error instanceof MeshError ? STATUS.misc : STATUS.failed
      return this.#send([status, errorTextOf(error)])
    }
    await this.#send([STATUS.built])
  }

  async #buildDerivation(): Promise<void> {
    const path = await this.#reader.text()
    const derivation = await this.#reader.derivation()
    const run = { ...NIX_BUILD_TIME_LIMITS, ...(await this.#readLimits()) }
    const observer = observerOf(this.#client, { readsMessages: this.#isNix })
    const result = await buildDerivation(this.#deps, { path, derivation, run }, observer)
    await this.#send(this.#minor >= 3 ? result : result.slice(0, 2))
  }

  async #readLimits(): Promise<BuildLimits> {
    const maxSilentS = await this.#reader.number()
    const timeoutS = await this.#reader.number()
    const maxLogBytes = this.#minor >= 2 ? await this.#reader.number() : 0
    if (this.#minor >= 3) {
      await this.#reader.number() // Skip the number of times to repeat the build.
      await this.#reader.number() // Skip the flag that requires repeated builds to be identical.
    }
    // Nix also sends 0 for a limit that was never set, so that keeps the default.
    return buildLimitsOf({
      timeoutMs: timeoutS * 1000 || undefined,
      maxSilentMs: maxSilentS * 1000 || undefined,
      maxLogBytes: maxLogBytes || undefined,
    })
  }

  #send(fields: readonly CommandField[]): Promise<void> {
    return this.#client.write(encodeFields(fields))
  }
}

/**
 * This protocol has only stderr for logs. Nix reads that of a remote builder like a local builder's, and finds the
 * phases in it. Other clients would show those lines.
 */
function observerOf(
  { tell, signal }: NixClient,
  { readsMessages }: { readonly readsMessages: boolean },
): BuildObserver {
  return {
    signal,
    notice: (text) => tell(Buffer.from(`mesh: ${text}\n`)),
    started: async () =>
      lineLog(async (lines) => {
        const shown = readsMessages ? lines : shownLinesOf(lines)
        if (shown.length > 0) tell(Buffer.from(`${shown.join('\n')}\n`))
      }),
  }
}
