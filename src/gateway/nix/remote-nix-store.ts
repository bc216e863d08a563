/** The mesh as the store of one Nix client: valid paths, and builds of whole graphs from uploaded `.drv` files. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { MeshError } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { BuildLimits } from '../../nix/builds/build-limits.ts'
import { METADATA_FILE_BYTES_MAX, type NixObject } from '../../nix/archives/closure.ts'
import {
  derivationsToBuild,
  planDerivationGraph,
  summaryOf,
  uniqueDerivationName,
  type DerivationSummary,
  type OnRefused,
} from '../../nix/graphs/derivation-graph.ts'
import { DerivationHashes } from '../../nix/derivations/derivation-hash.ts'
import { inDependencyOrder, type DrvFile } from '../../nix/derivations/derivation-order.ts'
import { parseDerivation } from '../../nix/derivations/derivation-text.ts'
import { nameOfDerivation } from '../../nix/graphs/mesh-derivation.ts'
import { isRefusal } from '../../nix/derivations/refusals.ts'
import { proveDerivations } from '../../nix/graphs/prove-derivations.ts'
import { fingerprintOf } from '../../nix/caches/narinfo.ts'
import {
  NixObjectFetchPlan,
  type LocateNixObjects,
  type NixObjectLocation,
} from '../../nix/graphs/object-plan.ts'
import { hashPartOfPath } from '../../nix/encoding/store-path.ts'
import { UnconfirmedPaths } from '../../nix/graphs/unconfirmed-paths.ts'
import type { RequestView } from '../../wire/api/api.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Graph } from '../../wire/jobs/derivation.ts'
import { storePath, type PathInfo } from './command-reader.ts'
import { LOOKUPS_AT_ONCE, type BuildObserver, type ServeDeps } from './session.ts'
import { lostOf } from './single-build.ts'
import type { LocateOptions } from './nix-objects.ts'
import { uploadInfoOf } from './upload-records.ts'
import { GRAPH_DERIVATIONS_MAX, tooManyDerivations } from '../../wire/jobs/graph-pieces.ts'

/** Maximum total size of the `.drv` files of one build, which are held in memory. */
const DRV_GRAPH_BYTES_MAX = 256 * 1024 * 1024
const DERIVATIONS_PER_TURN = 128

/** A store path, or outputs of the derivation at that path. The output `*` means all. */
export interface BuildTarget {
  readonly path: string
  readonly outputs: readonly string[] | undefined
}

export interface TargetResult {
  readonly target: BuildTarget
  readonly wasValid: boolean
  /** The store path of each output, by Nix's id of that output. */
  readonly outputs: readonly (readonly [id: string, path: string])[]
}

interface LoadedGraph {
  readonly known: ReadonlyMap<string, DerivationSummary>
  readonly hashes: DerivationHashes
  readonly read: (path: string) => DrvFile
  /** The error for each target that mesh refuses. */
  readonly refused: Map<string, MeshError>
}

interface PlannedGraph {
  readonly graph: Graph
  /** The existing store paths that the plan relies on. */
  readonly located: ReadonlySet<string>
}

export class RemoteNixStore {
  readonly #deps: ServeDeps
  readonly #observer: BuildObserver
  readonly #signal: AbortSignal

  constructor(deps: ServeDeps, observer: BuildObserver) {
    this.#deps = deps
    this.#observer = observer
    this.#signal = observer.signal
  }

  /** Locates the valid paths. */
  readonly #locate = async (
    paths: readonly string[],
    options?: LocateOptions,
  ): ReturnType<LocateNixObjects> =>
    this.#validAmong(await this.#deps.objects.locate(paths, this.#signal, options))

  /** A path whose contents are lost is invalid, so that it is uploaded or built again. */
  async #validAmong<Location extends Pick<NixObjectLocation, 'kind' | 'path'>>(
    located: ReadonlyMap<string, Location>,
  ): Promise<Map<string, Location>> {
    const { objects } = this.#deps
    const found = new Map(located)
    await mapLimited([...found.values()], LOOKUPS_AT_ONCE, async ({ kind, path }) => {
      if (kind === 'mesh' && !(await objects.findServed(hashPartOfPath(path), this.#signal)))
        found.delete(path)
    })
    this.#deps.keep(found.keys())
    return found
  }

  /** Returns the paths that Nix need not upload. It uploads those that a failing upstream cannot confirm. */
  async validPaths(paths: readonly string[]): Promise<string[]> {
    const found = await this.#deps.objects.survey(paths, this.#signal, { fallback: true })
    return [...(await this.#validAmong(found)).keys()]
  }

  /** Returns the metadata of a valid path, with the same signatures as in the binary cache. A private one has none. */
  async describe(path: string): Promise<Required<PathInfo> | undefined> {
    const { objects, sign } = this.#deps
    const here = await objects.findServed(hashPartOfPath(path), this.#signal)
    const upstream = here ? undefined : await objects.upstream(hashPartOfPath(path))
    const found = here ?? upstream
    if (found?.path !== path) return undefined
    this.#deps.keep([path])
    if (here !== undefined && !(await objects.isShared(here, this.#signal)))
      return { ...here, upload: { signatures: [] } }
    const upload = here ? await objects.uploadInfo(here) : upstream && uploadInfoOf(upstream)
    const signatures = [...new Set(upload?.signatures).add(sign(fingerprintOf(found)))]
    return { ...found, upload: { ...upload, signatures } }
  }

  /** Brings an object to this node. Throws MESH0501. */
  async obtain(path: string): Promise<NixObject> {
    const { objects } = this.#deps
    const here = await objects.findWhole(hashPartOfPath(path), this.#signal)
    if (here?.path === path) return here
    const upstream = await objects.upstream(hashPartOfPath(path))
    return upstream?.path === path ? objects.bring(upstream) : throwInvalid(path)
  }

  /** Reads a `.drv` file. `reserve` is called with its size first, and may throw. */
  async readDerivation(path: string, reserve?: (sizeBytes: number) => void): Promise<DrvFile> {
    const { entry } = await this.obtain(path)
    if (entry.kind !== 'file') throw new MeshError('MESH0210', `${path} is not a derivation`)
    reserve?.(entry.size)
    const bytes = await this.#deps.store.read(entry.digest, METADATA_FILE_BYTES_MAX)
    const text = Buffer.from(bytes ?? throwInvalid(path)).toString('latin1')
    return { text, derivation: parseDerivation(text, path) }
  }

  /**
   * Returns the derivations that `build` would run, and the other targets that the mesh does not have. A derivation that
   * is not uploaded yet counts as one to build, because `nix flake check` passes any check that does not.
   */
  async missing(
    targets: readonly BuildTarget[],
  ): Promise<{ toBuild: string[]; unknown: string[] }> {
    const paths = targets.map(({ path }) => path)
    const valid = new Set(await this.validPaths(paths))
    const present = targets.filter(({ path }) => valid.has(path))
    const graph = await this.#load(present).catch((error: unknown) => {
      // Nix asks before it uploads, and the upload restores a lost dependency.
      if (error instanceof MeshError && error.code === 'MESH0501') return undefined
      throw error
    })
    const absent = targets.filter(({ path }) => graph === undefined || !valid.has(path))
    const toBuild = absent.flatMap(({ path, outputs }) => (outputs ? [path] : []))
    const unknown = absent.flatMap(({ path, outputs }) => (outputs ? [] : [path]))
    if (graph === undefined) return { toBuild, unknown }
    const plan = new NixObjectFetchPlan(this.#locate, new Set())
    const unbuilt = await unbuiltOf(graph, present, plan)
    const needed = await derivationsToBuild(graph.known, plan, [...unbuilt])
    return {
      toBuild: [...new Set([...toBuild, ...graph.refused.keys(), ...unbuilt, ...needed])],
      unknown,
    }
  }

  /**
   * Makes all targets valid, or throws. The limits apply to each build. Nix does not say whether to keep going, so a
   * refused target stops no other.
   */
  async build(targets: readonly BuildTarget[], limits: BuildLimits = {}): Promise<TargetResult[]> {
    const plan = new NixObjectFetchPlan(this.#locate, new Set())
    await requireValid(
      plan,
      targets.flatMap(({ path, outputs }) => (outputs ? [] : [path])),
    )
    const graph = await this.#load(targets)
    const unbuilt = await unbuiltOf(graph, targets, plan)
    if (unbuilt.size > GRAPH_DERIVATIONS_MAX) throw tooManyDerivations('the list', unbuilt.size)
    const taken = new Set<string>()
    const wanted = new Map([...unbuilt].map((path) => [path, uniqueDerivationName(path, taken)]))
    const onRefused: OnRefused = (path, error) => {
      if (!isRefusal(error)) throw error
      graph.refused.set(path, error)
      wanted.delete(path)
    }
    const planned = wanted.size > 0 ? await this.#plan(graph, wanted, onRefused) : undefined
    if (graph.refused.size + wanted.size > 1)
      for (const [path, { message }] of graph.refused)
        this.#observer.notice(`${path} is not built: ${message}`)
    if (planned !== undefined && wanted.size > 0) await this.#run(planned, limits)
    throwFirstRefusal(graph)
    return targets.map((target) => {
      const hash =
        target.outputs && graph.hashes.outputHashOf(target.path, graph.read(target.path).derivation)
      const outputs = outputsOf(graph, target).map(
        ([name, path]) => [`sha256:${hash}!${name}`, path] as const,
      )
      return { target, wasValid: !unbuilt.has(target.path), outputs }
    })
  }

  /** Returns a graph for all outputs of an uploaded derivation, with the builds of the inputs that the mesh lacks. */
  async graphOf(path: string): Promise<Graph> {
    const loaded = await this.#load([{ path, outputs: ['*'] }])
    throwFirstRefusal(loaded)
    return (await this.#plan(loaded, new Map([[path, nameOfDerivation(path)]]))).graph
  }

  /** Plans the request, proves its derivations, and stores the blobs that it refers to. */
  async #plan(
    { known, read }: LoadedGraph,
    wanted: ReadonlyMap<string, string>,
    onRefused?: OnRefused,
  ): Promise<PlannedGraph> {
    const blobs = new Map<Digest, Uint8Array>()
    const located = new Set<string>()
    const unconfirmed = new UnconfirmedPaths()
    const graph = await planDerivationGraph(
      {
        upload: { addBytes: (digest, bytes) => void blobs.set(digest, bytes) },
        find: async (paths) => {
          const found = await this.#locate(paths, {
            onFallback: (path, error) => unconfirmed.add(path, error),
          })
          for (const path of found.keys()) located.add(path)
          return found
        },
        onRefused,
        onPlanned: (toBuild) => {
          const warning = unconfirmed.warningFor(toBuild)
          if (warning !== undefined) this.#observer.notice(warning)
        },
        async read(path) {
          await nextTurn()
          return read(path).derivation
        },
        async inputsFor(sources, plan) {
          await requireValid(plan, sources)
          return plan.inputsFor(sources)
        },
      },
      known,
      wanted,
    )
    await mapLimited([...blobs.values()], LOOKUPS_AT_ONCE, (bytes) => this.#deps.store.put(bytes))
    const { rights, prove: call } = this.#deps
    await proveDerivations(
      { rights: await rights(), call, textOf: (path) => read(path).text },
      known,
      graph,
    )
    return { graph, located }
  }

  /** Throws unless the graph is built. */
  async #run({ graph: planned, located }: PlannedGraph, limits: BuildLimits): Promise<void> {
    const derivations = planned.derivations.map((job) =>
      job.where === undefined ? job : { ...job, run: { ...job.run, ...limits } },
    )
    const graph = { ...planned, derivations }
    const ended = await this.#deps.build({ graph, takesCopy: false }, this.#observer)
    if (ended.state === 'done') return
    const isLost = ended.failures.some(({ code }) => code === 'MESH0501')
    const hint = isLost ? await lostOf(this.#deps, [...located], this.#signal) : ''
    throw new Error(describeFailure(graph, ended, hint))
  }

  /** Reads the targets' derivations and their dependencies, and verifies their paths. */
  async #load(targets: readonly BuildTarget[]): Promise<LoadedGraph> {
    const roots = new Set(targets.flatMap(({ path, outputs }) => (outputs ? [path] : [])))
    const files = new Map<string, DrvFile | MeshError>()
    const { objects } = this.#deps
    const verified = new Map<string, string>()
    let totalBytes = 0
    const reserve = (sizeBytes: number): void => {
      totalBytes += sizeBytes
      if (totalBytes > DRV_GRAPH_BYTES_MAX)
        throw new MeshError(
          'MESH0211',
          `the derivations have at least ${totalBytes} bytes, the limit is ${DRV_GRAPH_BYTES_MAX}`,
          { hints: ['build fewer at once, or use mesh submit'] },
        )
    }
    const fileOf = async (path: string): Promise<DrvFile> => {
      const file = roots.has(path) ? undefined : objects.verifiedDerivation(path)
      if (file === undefined) return this.readDerivation(path, reserve)
      reserve(file.text.length)
      verified.set(path, file.hash)
      return file
    }
    for (let level = [...roots]; level.length > 0;) {
      const inputs = await mapLimited(level, LOOKUPS_AT_ONCE, async (path) => {
        const file = await fileOf(path).catch((error: unknown) => {
          if (isRefusal(error) && totalBytes <= DRV_GRAPH_BYTES_MAX) return error
          throw error
        })
        files.set(path, file)
        if (file instanceof MeshError) return []
        return file.derivation.inputDerivations.map(([input]) => storePath(input))
      })
      level = [...new Set(inputs.flat())].filter((path) => !files.has(path))
    }
    const read = (path: string): DrvFile => {
      const file = files.get(path) ?? throwInvalid(path)
      if (file instanceof MeshError) throw file
      return file
    }
    const refused = new Map<string, MeshError>()
    const hashByPath = new Map<string, string>()
    const hashes = new DerivationHashes(hashByPath, verified)
    const known = new Map<string, DerivationSummary>()
    for (const root of roots)
      try {
        for (const [path, derivation] of inDependencyOrder(root, read, hashes)) {
          known.set(path, summaryOf(derivation))
          const hash = verified.has(path) ? undefined : hashByPath.get(path)
          if (hash !== undefined) objects.addVerifiedDerivation(path, { ...read(path), hash })
          if (known.size % DERIVATIONS_PER_TURN === 0) await nextTurn()
        }
      } catch (error) {
        if (!isRefusal(error)) throw error
        refused.set(root, error)
      }
    return { known, hashes, read, refused }
  }
}

function throwFirstRefusal({ refused }: LoadedGraph): void {
  const [first] = refused.values()
  if (first !== undefined) throw first
}

function throwInvalid(path: string): never {
  throw new MeshError('MESH0501', `no node has ${path}`, {
    hints: [
      'upload it with nix copy --to, or use nix build with --eval-store auto; nix flake check uploads nothing',
    ],
  })
}

async function requireValid(plan: NixObjectFetchPlan, paths: readonly string[]): Promise<void> {
  const available = await plan.available(paths)
  for (const path of paths) if (!available.has(path)) throwInvalid(path)
}

/** Returns the name and path of each output that a target asks for. Throws MESH0206. */
function outputsOf(
  { known }: LoadedGraph,
  { path, outputs = [] }: BuildTarget,
): [string, string][] {
  const all = known.get(path)?.outputs ?? new Map<string, string>()
  const unknown = outputs.find((name) => name !== '*' && !all.has(name))
  if (unknown !== undefined)
    throw new MeshError('MESH0206', `${path} has no output "${truncateText(unknown, 100)}"`)
  return [...all].filter(([name]) => outputs.includes('*') || outputs.includes(name))
}

/** Returns the derivations of the targets that lack an output. */
async function unbuiltOf(
  graph: LoadedGraph,
  targets: readonly BuildTarget[],
  plan: NixObjectFetchPlan,
): Promise<Set<string>> {
  const pathsOf = (target: BuildTarget): string[] =>
    outputsOf(graph, target).map(([, path]) => path)
  const loaded = targets.filter(({ path }) => !graph.refused.has(path))
  const available = await plan.available(loaded.flatMap(pathsOf))
  const unbuilt = loaded.filter((target) => pathsOf(target).some((path) => !available.has(path)))
  return new Set(unbuilt.map(({ path }) => path))
}

function describeFailure(
  { derivations }: Graph,
  { id, failures: [failure] }: RequestView,
  hint: string,
): string {
  if (failure === undefined) return `MESH0304: the request ${id} was cancelled`
  const { job, name, code, message, logTail } = failure
  const path = derivations.find((derivation) => derivation.name === name)?.where ?? name
  const tail = logTail
    .split('\n')
    .filter(Boolean)
    .map((line) => `> ${line}`)
  return [
    `build of '${path}' failed: ${code}: ${message}${hint}`,
    ...tail,
    `For the full log, run: mesh logs ${job}`,
  ].join('\n')
}
