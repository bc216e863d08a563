/**
 * Serves Nix's remote builder protocol (`nix-store --serve`).
 *
 * A path is valid if any node has it, so that a client uploads only the paths that the whole mesh lacks.
 */
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import type { Clock } from '../../base/clock.ts'
import { truncateText } from '../../base/shortened.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { ByteReader } from '../../nix/byte-reader.ts'
import type { StoreDerivation } from '../../nix/derivation-text.ts'
import {
  toMeshDerivation,
  nameOfDerivation,
  drvTextForWorker,
  NIX_BUILD_TIME_LIMITS,
  EMPTY_IMAGE_TREE,
} from '../../nix/mesh-derivation.ts'
import { StoreObjectFetchPlan } from '../../nix/object-plan.ts'
import { encodeNarNumber, encodeNarString } from '../../nix/nar.ts'
import { readVerifiedNar, blobStoreSink } from '../../nix/nar-reader.ts'
import { nixHash } from '../../nix/narinfo.ts'
import { parseHash } from '../../nix/hash-text.ts'
import { hashOf, parseStorePath, isDerivation } from '../../nix/store-path.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { RequestView } from '../../wire/api/api.ts'
import type { Derivation, Graph } from '../../wire/jobs/derivation.ts'
import { isDigest, refOfBytes } from '../../wire/core/digest.ts'
import type { UploadReporter, LocatedStoreObject, NixObjectStore } from './store-objects.ts'
import { uploadInfoOf } from './upload-records.ts'

const CLIENT_MAGIC = 0x390c9deb
const SERVER_MAGIC = 0x5452eecb
/** Protocol version 2.5, which all clients since Nix 2.4 support. Later additions are not needed. */
const VERSION = (2 << 8) | 5
const LOOKUPS_AT_ONCE = 64
/** Maximum size of one string. A derivation may contain a large script. */
const STRING_BYTES_MAX = 64 * 1024 * 1024
const ITEMS_MAX = 1_000_000
/** Maximum total size of one command's strings, which are all held in memory. */
const COMMAND_BYTES_MAX = 256 * 1024 * 1024
const SHOWN_CHARS_MAX = 300

const STATUS = {
  built: 0,
  valid: 2,
  failed: 3,
  transient: 6,
  timedOut: 8,
  misc: 9,
  logLimit: 11,
  nondeterministic: 12,
} as const

export interface ServeDeps {
  readonly clock: Clock
  readonly objects: NixObjectStore
  readonly store: BlobStore
  /** Builds the graph's wanted derivations, streaming their log to `onLog`. */
  readonly build: (
    graph: Graph,
    onLog: (bytes: Uint8Array) => void,
    signal: AbortSignal,
  ) => Promise<RequestView>
  readonly announce: UploadReporter
}

export interface Client {
  readonly input: AsyncIterable<Uint8Array>
  /** Sends bytes to the client, and resolves when they are written. */
  readonly write: (bytes: Uint8Array) => Promise<void>
  /** Writes build log output to the client's stderr. */
  readonly tell: (bytes: Uint8Array) => void
  /** Aborts when the client disconnects. */
  readonly signal: AbortSignal
}

/** Serves commands until EOF. Throws MESH0210 on a protocol error. */
export async function serveNix(deps: ServeDeps, client: Client): Promise<void> {
  const reader = new ByteReader(client.input)
  if ((await reader.number()) !== CLIENT_MAGIC)
    throw new MeshError('MESH0210', 'the client does not speak the protocol of nix-store --serve')
  await client.write(Buffer.concat([encodeNarNumber(SERVER_MAGIC), encodeNarNumber(VERSION)]))
  const minor = Math.min((await reader.number()) & 0xff, VERSION & 0xff)
  const session = new Session(deps, client, { reader, minor })
  while (!(await reader.isAtEnd())) await session.answer(await reader.number())
}

class Session {
  readonly #deps: ServeDeps
  readonly #client: Client
  readonly #reader: ByteReader
  readonly #minor: number
  #leftBytes = 0

  constructor(
    deps: ServeDeps,
    client: Client,
    { reader, minor }: { readonly reader: ByteReader; readonly minor: number },
  ) {
    this.#deps = deps
    this.#client = client
    this.#reader = reader
    this.#minor = minor
  }

  async answer(command: number): Promise<void> {
    this.#leftBytes = COMMAND_BYTES_MAX
    switch (command) {
      case 1:
        return this.#queryValidPaths()
      case 2:
        return this.#queryPathInfos()
      case 3:
        return this.#dumpStorePath()
      case 7:
        return this.#queryClosure()
      case 8:
        return this.#buildDerivation()
      case 9:
        return this.#addToStoreNar()
      default:
        throw new MeshError('MESH0210', `the mesh does not answer command ${command} of Nix`)
    }
  }

  async #queryValidPaths(): Promise<void> {
    await this.#reader.number() // The `lock` flag is ignored: recently used paths are kept anyway.
    await this.#reader.number() // The `substitute` flag is ignored: paths are substituted on demand.
    const paths = await this.#strings()
    const found = await this.#deps.objects.locate(paths, this.#client.signal)
    await this.#send(list(paths.filter((path) => found.has(path))))
  }

  async #queryPathInfos(): Promise<void> {
    const found = await this.#findAll(await this.#strings())
    const parts: Buffer[] = []
    for (const { path, nar, references } of found.values()) {
      parts.push(encodeNarString(path), encodeNarString(''), list(references))
      parts.push(encodeNarNumber(nar.sizeBytes), encodeNarNumber(nar.sizeBytes))
      if (this.#minor >= 4)
        parts.push(encodeNarString(`sha256:${nixHash(nar)}`), encodeNarString(''), list([]))
    }
    await this.#send(...parts, encodeNarString(''))
  }

  async #queryClosure(): Promise<void> {
    await this.#reader.number() // include outputs: ignored, the mesh does not track them
    const all = new Set((await this.#strings()).map(storePath))
    for (let next = [...all]; next.length > 0;) {
      const found = await this.#findAll(next)
      const missing = next.find((path) => !found.has(path))
      if (missing !== undefined) throw new MeshError('MESH0501', `no node has ${missing}`)
      const named = new Set([...found.values()].flatMap(({ references }) => references))
      next = [...named.difference(all)]
      for (const path of next) all.add(path)
    }
    await this.#send(list([...all]))
  }

  async #dumpStorePath(): Promise<void> {
    const path = storePath(await this.#string())
    const object = (await this.#findAll([path])).get(path)
    if (object === undefined) throw new MeshError('MESH0501', `no node has ${path}`)
    const { objects } = this.#deps
    await objects.obtain(object, this.#client.signal)
    await objects.pourArchive(object, this.#client.write, this.#client.signal)
  }

  async #addToStoreNar(): Promise<void> {
    const path = storePath(await this.#string())
    const deriver = (await this.#string()).split('/').at(-1)
    const digest = parseHash(await this.#string(), 'sha256')?.hex ?? ''
    const references = (await this.#strings()).map(storePath)
    await this.#reader.number() // Skip the registration time.
    const sizeBytes = await this.#reader.number()
    await this.#reader.number() // Skip the flag that says whether the client built the path itself.
    const signatures = await this.#strings()
    const contentAddress = await this.#string()
    if (!isDigest(digest)) throw new MeshError('MESH0210', `${path} has no sha256`)
    const { store, objects } = this.#deps
    const nar = { sha256: digest, sizeBytes }
    const content = this.#reader.content(sizeBytes)
    const entry = await readVerifiedNar(content, blobStoreSink(store), { nar, where: path })
    const object = { path, entry, nar, references: references.toSorted() }
    // A `.drv` file sent here only serves a build at this node, so its signatures and other metadata are not indexed.
    const described = isDerivation(path)
      ? {}
      : { upload: uploadInfoOf({ signatures, deriver, contentAddress }) }
    await objects.upload({ ...object, ...described }, this.#deps.announce, this.#client.signal)
    await this.#send(encodeNarNumber(1))
  }

  async #findAll(paths: readonly string[]): Promise<Map<string, LocatedStoreObject>> {
    const found = new Map<string, LocatedStoreObject>()
    await mapLimited(paths, LOOKUPS_AT_ONCE, async (path) => {
      const base = parseStorePath(path)?.base
      const object = base && (await this.#deps.objects.find(hashOf(base), this.#client.signal))
      if (object !== undefined && object !== '' && object.path === path) found.set(path, object)
    })
    return found
  }

  async #buildDerivation(): Promise<void> {
    const path = await this.#string()
    const derivation = await this.#derivation()
    const maxSilentS = await this.#reader.number()
    const timeoutS = await this.#reader.number()
    const maxLogBytes = this.#minor >= 2 ? await this.#reader.number() : 0
    if (this.#minor >= 3) {
      await this.#reader.number() // Skip the number of times to repeat the build.
      await this.#reader.number() // Skip the flag that requires repeated builds to be identical.
    }
    const startedS = this.#wallS
    let status: number
    let message = ''
    try {
      const made = await this.#prepare(path, derivation, {
        ...NIX_BUILD_TIME_LIMITS,
        ...(maxSilentS === 0 ? {} : { maxSilentMs: maxSilentS * 1000 }),
        ...(timeoutS === 0 ? {} : { timeoutMs: timeoutS * 1000 }),
        ...(maxLogBytes === 0 ? {} : { maxLogBytes: Math.max(1024, maxLogBytes) }),
      })
      const ended = await this.#deps.build(made, this.#client.tell, this.#client.signal)
      const outputs = Object.values(ended.outputs).flatMap((named) => Object.values(named))
      for (const output of outputs)
        if (output.kind === 'dir') await this.#deps.objects.built(output, this.#client.signal)
      const [failure] = ended.failures
      status = failure === undefined ? STATUS.built : statusOf(failure.code)
      message = failure === undefined ? '' : `${failure.code}: ${failure.message}`
      if (failure?.code === 'MESH0501') message += await this.#lostOf(derivation.inputSources)
    } catch (error) {
      this.#client.signal.throwIfAborted()
      status = STATUS.misc
      message = messageOf(error)
    }
    const parts = [encodeNarNumber(status), encodeNarString(message)]
    if (this.#minor >= 3)
      parts.push(
        encodeNarNumber(1),
        encodeNarNumber(0),
        encodeNarNumber(startedS),
        encodeNarNumber(this.#wallS),
      )
    await this.#send(...parts)
  }

  /** Marks inputs whose content is gone, so that the client resends them. Returns a hint to retry if there are any. */
  async #lostOf(inputs: readonly string[]): Promise<string> {
    const lost: string[] = []
    for (const object of (await this.#findAll(inputs)).values())
      try {
        await this.#deps.objects.obtain(object, this.#client.signal)
      } catch (error) {
        if (!hasCode(error, 'MESH0501')) throw error
        lost.push(object.path)
      }
    return lost.length === 0
      ? ''
      : `; the mesh has lost ${lost[0]}: run the same command again, which sends what is lost`
  }

  /** Returns a graph with the derivation and the jobs that fetch its inputs from binary caches. */
  async #prepare(
    path: string,
    derivation: StoreDerivation,
    run: Derivation['run'],
  ): Promise<Graph> {
    const { store, objects } = this.#deps
    const recipe = drvTextForWorker(derivation, derivation.inputSources)
    const ref = refOfBytes(recipe)
    await store.put(recipe, ref)
    await store.put(EMPTY_IMAGE_TREE)
    const name = nameOfDerivation(path)
    const plan = new StoreObjectFetchPlan(
      (paths) => objects.locate(paths, this.#client.signal),
      new Set([name]),
    )
    const available = await plan.available(derivation.inputSources)
    const missing = derivation.inputSources.find((source) => !available.has(source))
    if (missing !== undefined) throw new MeshError('MESH0501', `no node has the input ${missing}`)
    const main = toMeshDerivation(derivation, {
      name,
      recipe: { kind: 'file', ...ref, executable: false },
      inputs: plan.inputsFor(derivation.inputSources),
      run,
      where: path,
    })
    for (const bytes of plan.blobs.values()) await store.put(bytes)
    return { v: 1, name, derivations: [...plan.derivations, main], wanted: [name] }
  }

  async #derivation(): Promise<StoreDerivation> {
    const outputs: StoreDerivation['outputs'][number][] = []
    for (let count = await this.#reader.number(ITEMS_MAX); count > 0; count--)
      outputs.push({
        name: await this.#string(),
        path: await this.#string(),
        algorithm: await this.#string(),
        hash: await this.#string(),
      })
    const inputSources = await this.#strings()
    const [system, builder] = [await this.#string(), await this.#string()]
    const args = await this.#strings()
    const env: [string, string][] = []
    for (let count = await this.#reader.number(ITEMS_MAX); count > 0; count--)
      env.push([await this.#string(), await this.#string()])
    return { outputs, inputDerivations: [], inputSources, system, builder, args, env }
  }

  get #wallS(): number {
    return Math.floor(this.#deps.clock.wallMs() / 1000)
  }

  async #string(): Promise<string> {
    const bytes = await this.#reader.string(Math.min(STRING_BYTES_MAX, this.#leftBytes))
    this.#leftBytes -= bytes.byteLength
    return bytes.toString('latin1')
  }

  async #strings(): Promise<string[]> {
    const strings: string[] = []
    for (let count = await this.#reader.number(ITEMS_MAX); count > 0; count--)
      strings.push(await this.#string())
    return strings
  }

  #send(...parts: readonly Buffer[]): Promise<void> {
    return this.#client.write(Buffer.concat(parts))
  }
}

/** Returns `text` if it is a store path. Throws MESH0210 otherwise. */
function storePath(text: string): string {
  if (parseStorePath(text) !== undefined) return text
  throw new MeshError(
    'MESH0210',
    `${JSON.stringify(truncateText(text, SHOWN_CHARS_MAX))} is in no store`,
  )
}

const list = (items: readonly string[]): Buffer =>
  Buffer.concat([encodeNarNumber(items.length), ...items.map(encodeNarString)])

function statusOf(code: string): number {
  switch (code) {
    case 'MESH0402':
      return STATUS.timedOut
    case 'MESH0405':
      return STATUS.nondeterministic
    case 'MESH0401':
    case 'MESH0403':
    case 'MESH0404':
    case 'MESH0406':
    case 'MESH0407':
    case 'MESH0408':
    case 'MESH0409':
      return STATUS.failed
    default:
      return STATUS.transient
  }
}
