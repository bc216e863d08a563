/** Serves the protocol of `nix-daemon --stdio`, which Nix uses for `ssh-ng://` builders and stores. */
import { MeshError } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { NIX_BUILD_TIME_LIMITS } from '../../nix/graphs/mesh-derivation.ts'
import { nixBaseNameOf } from '../../nix/encoding/store-path.ts'
import {
  CommandReader,
  deriverPathOf,
  encodeFields,
  storePath,
  type CommandField,
  type PathInfo,
} from './command-reader.ts'
import { DaemonMessages } from './daemon-messages.ts'
import { RemoteNixStore, type BuildTarget } from './remote-nix-store.ts'
import { LOOKUPS_AT_ONCE, type NixClient, type ServeDeps } from './session.ts'
import { buildDerivation, STATUS, wallSeconds } from './single-build.ts'
import type { UploadedObject } from './nix-objects.ts'

export const DAEMON_CLIENT_MAGIC = 0x6e697863
const SERVER_MAGIC = 0x6478696f
/** Version 1.35 is the first that tells a client that it is trusted. Newer clients fall back to it. */
const VERSION = 0x123
/** Version 1.32, of Nix 2.4. */
const VERSION_MIN = 0x120
const VERSION_WITH_NAME = 0x121
/** A client that is not trusted sends `.drv` files, and lets the mesh plan the build. */
const TRUST = { full: 1, none: 2 } as const
const TARGET_OUTPUTS_MAX = 1_000

// prettier-ignore
const OPERATIONS: Readonly<Record<number, string>> = {
  1: 'IsValidPath', 3: 'HasSubstitutes', 4: 'QueryPathHash', 5: 'QueryReferences', 6: 'QueryReferrers',
  7: 'AddToStore', 8: 'AddTextToStore', 9: 'BuildPaths', 10: 'EnsurePath', 11: 'AddTempRoot', 12: 'AddIndirectRoot',
  13: 'SyncWithGC', 14: 'FindRoots', 16: 'ExportPath', 18: 'QueryDeriver', 19: 'SetOptions', 20: 'CollectGarbage',
  21: 'QuerySubstitutablePathInfo', 22: 'QueryDerivationOutputs', 23: 'QueryAllValidPaths', 24: 'QueryFailedPaths',
  25: 'ClearFailedPaths', 26: 'QueryPathInfo', 27: 'ImportPaths', 28: 'QueryDerivationOutputNames',
  29: 'QueryPathFromHashPart', 30: 'QuerySubstitutablePathInfos', 31: 'QueryValidPaths', 32: 'QuerySubstitutablePaths',
  33: 'QueryValidDerivers', 34: 'OptimiseStore', 35: 'VerifyStore', 36: 'BuildDerivation', 37: 'AddSignatures',
  38: 'NarFromPath', 39: 'AddToStoreNar', 40: 'QueryMissing', 41: 'QueryDerivationOutputMap', 42: 'RegisterDrvOutput',
  43: 'QueryRealisation', 44: 'AddMultipleToStore', 45: 'AddBuildLog', 46: 'BuildPathsWithResults', 47: 'AddPermRoot',
}

/** Serves operations until EOF, after the client's magic number. Throws MESH0210 on a protocol error. */
export async function serveDaemonProtocol(
  deps: ServeDeps,
  client: NixClient,
  reader: CommandReader,
): Promise<void> {
  await client.write(encodeFields([SERVER_MAGIC, VERSION]))
  const version = await reader.number(0xffff)
  if (version < VERSION_MIN)
    throw new MeshError(
      'MESH0210',
      `ssh-ng:// needs protocol 1.32 (Nix 2.4), and the client has ${version >> 8}.${version & 0xff}: use ssh://`,
    )
  // Skip two obsolete settings: an optional CPU, and whether to reserve disk space.
  if ((await reader.number()) !== 0) await reader.number()
  await reader.number()
  if (version >= VERSION_WITH_NAME) await client.write(encodeFields(['mesh']))
  if (version >= VERSION)
    await client.write(encodeFields([(await deps.rights()).maySupply ? TRUST.full : TRUST.none]))
  await new Session(deps, client, reader).run()
}

class Session {
  readonly #deps: ServeDeps
  readonly #client: NixClient
  readonly #reader: CommandReader
  readonly #messages: DaemonMessages
  readonly #nixStore: RemoteNixStore

  constructor(deps: ServeDeps, client: NixClient, reader: CommandReader) {
    this.#deps = deps
    this.#client = client
    this.#reader = reader
    this.#messages = new DaemonMessages(client)
    this.#nixStore = new RemoteNixStore(deps, this.#messages)
  }

  async run(): Promise<void> {
    await this.#messages.respond([])
    while (!(await this.#reader.isAtEnd())) {
      const number = await this.#reader.command()
      const operation = OPERATIONS[number] ?? `${number}`
      const answering = this.#answer(operation)
      // Arguments have no length, so the session cannot continue after an unsupported operation.
      if (answering === undefined)
        return this.#messages.fail(
          unsupported(operation, 'the mesh builds, copies and describes store paths'),
        )
      await answering
    }
  }

  #answer(operation: string): Promise<void> | undefined {
    switch (operation) {
      case 'IsValidPath':
        return this.#forPath(async (path) => [(await this.#nixStore.validPaths([path])).length])
      case 'AddTempRoot':
        // Each path is kept from the moment at which the client learns that it is valid.
        return this.#forPath(async () => [1])
      case 'EnsurePath':
        return this.#forPath((path) =>
          this.#nixStore.build([{ path, outputs: undefined }]).then(() => [1]),
        )
      case 'QueryPathInfo':
        return this.#forPath((path) => this.#pathInfo(path))
      case 'QueryDerivationOutputMap':
        return this.#forPath((path) => this.#outputMap(path))
      case 'QueryValidPaths':
        return this.#queryValidPaths()
      case 'QueryMissing':
        return this.#queryMissing()
      case 'NarFromPath':
        return this.#narFromPath()
      case 'AddToStore':
        return this.#refuseAddToStore()
      case 'AddToStoreNar':
        return this.#reader.pathInfo().then((info) => this.#addObjects(info))
      case 'AddMultipleToStore':
        return this.#addObjects()
      case 'BuildDerivation':
        return this.#buildDerivation()
      case 'BuildPaths':
      case 'BuildPathsWithResults':
        return this.#buildPaths(operation)
      default:
        return undefined
    }
  }

  /** Sends the result or the error of an operation whose arguments were read. The session continues after both. */
  #respond(work: () => Promise<readonly CommandField[]>): Promise<void> {
    return work().then(
      (fields) => this.#messages.respond(fields),
      (error: unknown) => this.#messages.fail(error),
    )
  }

  async #forPath(work: (path: string) => Promise<readonly CommandField[]>): Promise<void> {
    const path = await this.#reader.path()
    await this.#respond(() => work(path))
  }

  async #pathInfo(path: string): Promise<CommandField[]> {
    const info = await this.#nixStore.describe(path)
    if (info === undefined) return [0]
    const { nar, references, upload } = info
    // The zeros are the registration time and the flag for a local build.
    return [
      1,
      deriverPathOf(info),
      nar.sha256,
      references,
      0,
      nar.sizeBytes,
      0,
      upload.signatures,
      upload.contentAddress ?? '',
    ]
  }

  async #outputMap(path: string): Promise<CommandField[]> {
    const { outputs } = (await this.#nixStore.readDerivation(path)).derivation
    return [outputs.length, ...outputs.flatMap((output) => [output.name, output.path])]
  }

  async #queryValidPaths(): Promise<void> {
    const paths = await this.#reader.paths()
    await this.#reader.number() // The `substitute` flag is ignored: paths are substituted on demand.
    await this.#respond(async () => [await this.#nixStore.validPaths(paths)])
  }

  async #queryMissing(): Promise<void> {
    const targets = (await this.#reader.texts()).map(parseTarget)
    await this.#respond(async () => {
      const { toBuild, unknown } = await this.#nixStore.missing(targets)
      // No path is left to substitute, since paths in upstream caches are valid.
      return [toBuild, [], unknown, 0, 0]
    })
  }

  async #narFromPath(): Promise<void> {
    const path = await this.#reader.path()
    const object = await this.#nixStore
      .obtain(path)
      .catch((error: unknown) => this.#messages.fail(error))
    if (object === undefined) return
    await this.#messages.respond([])
    await this.#deps.objects.pourArchive(object, this.#client.write, this.#client.signal)
  }

  /** Runs an operation on framed data. Reads all frames even after an error, or Nix would see only a broken pipe. */
  async #withFrames(work: (data: CommandReader) => Promise<void>): Promise<void> {
    const frames = this.#reader.frames()
    const working = work(new CommandReader(frames))
    await Promise.allSettled([working])
    while ((await frames.next()).done !== true) continue
    await this.#respond(() => working.then(() => []))
  }

  async #refuseAddToStore(): Promise<void> {
    // Skip the name, the hash method, the references and the `repair` flag.
    await this.#reader.text()
    await this.#reader.text()
    await this.#reader.texts()
    await this.#reader.number()
    await this.#withFrames(() =>
      Promise.reject(
        unsupported('AddToStore', 'evaluate in the local store: add --eval-store auto'),
      ),
    )
  }

  /** Receives the archive of `only`, or else a list of objects with their metadata. */
  async #addObjects(only?: PathInfo): Promise<void> {
    const { store, objects, announce } = this.#deps
    await this.#reader.number() // The `repair` flag is ignored: a valid path never changes.
    // Nix skips the check of signatures for the inputs of a remote build. The root checks each object in any case.
    const mayBePrivate = (await this.#reader.number()) !== 0
    const { signal } = this.#client
    await this.#withFrames(async (data) => {
      const batch: UploadedObject[] = []
      for (let left = only ? 1 : await data.count(); left > 0; left--) {
        batch.push(await data.object(only ?? (await data.pathInfo()), store))
        // Concurrent uploads share their queries to the coordinator.
        if (left === 1 || batch.length === LOOKUPS_AT_ONCE)
          await mapLimited(batch.splice(0), LOOKUPS_AT_ONCE, async (object) => {
            await objects.upload(object, announce, signal, { mayBePrivate })
            this.#deps.keep([object.path])
          })
      }
    })
  }

  async #buildDerivation(): Promise<void> {
    const path = await this.#reader.path()
    const derivation = await this.#reader.derivation()
    const mode = await this.#reader.number()
    await this.#respond(async () => {
      checkMode('BuildDerivation', mode)
      const build = { path, derivation, run: NIX_BUILD_TIME_LIMITS }
      // The list of outputs is empty: Nix reads it only for content-addressed derivations.
      return [...(await buildDerivation(this.#deps, build, this.#messages)), []]
    })
  }

  async #buildPaths(operation: string): Promise<void> {
    const targets = (await this.#reader.texts()).map(parseTarget)
    const mode = await this.#reader.number()
    await this.#respond(async () => {
      checkMode(operation, mode)
      const startedS = wallSeconds(this.#deps)
      const results = await this.#nixStore.build(targets)
      if (operation === 'BuildPaths') return [1]
      const fields: CommandField[] = [results.length]
      for (const { target, wasValid, outputs } of results) {
        fields.push(target.outputs ? `${target.path}!${target.outputs.join(',')}` : target.path)
        if (wasValid) fields.push(STATUS.valid, '', 0, 0, 0, 0)
        else fields.push(STATUS.built, '', 1, 0, startedS, wallSeconds(this.#deps))
        fields.push(outputs.length)
        for (const [id, path] of outputs)
          fields.push(
            id,
            JSON.stringify({
              id,
              outPath: nixBaseNameOf(path),
              signatures: [],
              dependentRealisations: {},
            }),
          )
      }
      return fields
    })
  }
}

/** Parses `PATH` or `PATH.drv!OUTPUT,…`. */
export function parseTarget(text: string): BuildTarget {
  const at = text.indexOf('!')
  if (at === -1) return { path: storePath(text), outputs: undefined }
  const path = storePath(text.slice(0, at))
  const outputs = (text.slice(at + 1) || '*').split(',', TARGET_OUTPUTS_MAX + 1)
  if (outputs.length <= TARGET_OUTPUTS_MAX) return { path, outputs }
  throw new MeshError(
    'MESH0210',
    `more than ${TARGET_OUTPUTS_MAX} outputs of ${path} are requested`,
  )
}

function checkMode(operation: string, mode: number): void {
  if (mode !== 0)
    throw unsupported(
      `${operation} with --check, --rebuild or --repair`,
      'to compare two builds, use mesh submit --verify 2',
    )
}

const unsupported = (operation: string, hint: string): MeshError =>
  new MeshError('MESH0210', `the mesh does not support the Nix operation ${operation}`, {
    hints: [hint],
  })
