/** The last step before submission: hashes local files into entries and collects their blobs for upload. */
import { readdirSync, realpathSync, statSync } from 'node:fs'
import { join, relative, resolve } from 'node:path'
import { hasCode, MeshError } from '../../base/errors.ts'
import { ingest } from '../../files/ingest.ts'
import { isExcluded, isIncluded } from '../../files/path-globs.ts'
import { FileChangedError } from '../../files/file-errors.ts'
import { hostSystemsOf, type Graph, type InputRef } from '../../wire/jobs/derivation.ts'
import { guardExtensions, inVirtualMachine } from '../../wire/jobs/field-guards.ts'
import { TREE_ENTRIES_MAX, type Entry } from '../../wire/core/tree.ts'
import { composeTree } from '../../client/upload/compose-tree.ts'
import { envOfLayers, withImageEnv } from '../image/image-env.ts'
import type { Upload } from '../../client/upload/upload.ts'
import { rejectUnknownSystems } from './check-systems.ts'
import type { Input } from './description.ts'
import { readLayer, type LayerResolutionContext, type PlannedLayer } from './image-plan.ts'
import { errorAt, type KeyPath, type ParsedFile } from './parsed-file.ts'
import type { GraphPlan, PlannedInput, PlannedInputs } from './plan.ts'

export interface IngestContext {
  readonly parsedFile: ParsedFile
  /** Base directory for relative paths. */
  readonly directory: string
  readonly upload: Upload
  /** Resolves the CID of an image's layer. */
  readonly entryOfCid: (cid: string) => Promise<Entry>
  /** Resolves the CID of an input, whose size the file may give. */
  readonly inputOfCid: (cid: string, size: number | undefined) => Promise<Entry>
  /** Looks up an image by name. Throws MESH0601 with suggestions. */
  readonly imageOf: LayerResolutionContext['imageOf']
}

/** Converts a plan to a graph. Throws MESH0203, MESH0205 or MESH0207, with the input's source line. */
export async function ingestPlan(
  context: IngestContext,
  plan: GraphPlan,
  name: string,
): Promise<Graph> {
  // Derivations often share inputs: each is read once.
  const known = new Map<string, Promise<Entry>>()
  const convert = async (input: Extract<PlannedInput, { kind: 'local' }>): Promise<InputRef> => {
    const key = JSON.stringify(input.input)
    const entry = known.getOrInsertComputed(key, () => ingestInput(context, input.input))
    try {
      return { kind: 'entry', entry: await entry }
    } catch (error) {
      throw located(context, input, error)
    }
  }
  const outputRefs = new Map<string, InputRef>()
  const outputRefOf = ({
    derivation,
    output,
  }: Record<'derivation' | 'output', string>): InputRef => {
    const key = `${derivation} ${output}`
    const ref = outputRefs.getOrInsertComputed(key, () => ({ kind: 'output', derivation, output }))
    return ref
  }
  const convertAll = async (inputs: PlannedInputs): Promise<Record<string, InputRef>> => {
    const converted: Record<string, InputRef> = {}
    for (const [inputName, input] of Object.entries(inputs))
      converted[inputName] = input.kind === 'output' ? outputRefOf(input) : await convert(input)
    return converted
  }
  const knownLayers = new Map<string, ReturnType<typeof readLayer>>()
  const convertLayers = async (
    layers: readonly PlannedLayer[],
    derivation: GraphPlan['derivations'][number],
    hosts: readonly string[],
  ): Promise<InputRef[]> => {
    const refs: InputRef[] = []
    for (const layer of layers) {
      const { path } = layer
      const key = keyOf(layer, hosts)
      const reading = knownLayers.getOrInsertComputed(key, () =>
        readLayer(context, layer, hostOf(hosts)),
      )
      try {
        const { ref, system } = await reading
        // Check only the bottom layer. Upper layers may hold native tools that replace slow emulated ones.
        if (layer === layers.at(-1)) checkSystem(layer, system, derivation, hosts)
        if (ref.kind === 'entry' && ref.entry.kind !== 'dir')
          throw new MeshError('MESH0203', 'an image is a directory')
        refs.push(ref)
      } catch (error) {
        throw located(context, { path }, error)
      }
    }
    return refs
  }
  /** Returns the results that `convertLayers` cached for these layers. */
  const readOf = (
    layers: readonly PlannedLayer[],
    hosts: readonly string[],
  ): Promise<Awaited<ReturnType<typeof readLayer>>[]> =>
    Promise.all(layers.flatMap((layer) => knownLayers.get(keyOf(layer, hosts)) ?? []))
  const derivations: Graph['derivations'] = []
  for (const derivation of plan.derivations) {
    const { image, inputs, vm, ...rest } = derivation
    const hosts = hostSystemsOf(derivation)
    const variants = []
    const variantEnvs = []
    for (const { image: own, ...variant } of derivation.variants) {
      variants.push({
        ...variant,
        inputs: await convertAll(variant.inputs),
        ...(own === undefined
          ? {}
          : { image: await convertLayers(own, derivation, [variant.host]) }),
      })
      variantEnvs.push(own && envOfLayers(await readOf(own, [variant.host])))
    }
    const withOwn = new Set(
      derivation.variants.filter((one) => one.image !== undefined).map(({ host }) => host),
    )
    const others = hosts.filter((host) => !withOwn.has(host))
    const layers = image && (await convertLayers(image, derivation, others))
    const read = image === undefined ? [] : await readOf(image, others)
    // The image's system (such as x86_64-linux) is that of its lowest system-specific layer.
    const system = read.findLast((layer) => (layer.system ?? 'any') !== 'any')?.system
    const converted = {
      ...rest,
      // A system-independent derivation must still run on its image's system.
      ...(hosts.length === 1 && hosts[0] === 'any' && system !== undefined
        ? { hosts: [system] }
        : {}),
      inputs: await convertAll(inputs),
      variants,
      ...(layers === undefined ? {} : { image: layers }),
    }
    const whole = guardExtensions(
      withImageEnv(converted, { env: envOfLayers(read), system, variants: variantEnvs }),
    )
    const [kernel] = vm?.kernel ? await convertLayers([vm.kernel], derivation, hosts) : []
    derivations.push(
      vm ? inVirtualMachine(whole, { isRoot: vm.isRoot, ...(kernel && { kernel }) }) : whole,
    )
  }
  rejectUnknownSystems(context.parsedFile, plan)
  return { v: 1, name, derivations, wanted: [...plan.wanted] }
}

const hostOf = (hosts: readonly string[]): string | undefined =>
  hosts.find((host) => host !== 'any')

/** Returns a layer's cache key. It omits the source position, and includes the host because images vary by platform. */
const keyOf = (layer: PlannedLayer, hosts: readonly string[]): string =>
  JSON.stringify({
    ...layer,
    path: undefined,
    host: layer.kind === 'image' ? hostOf(hosts) : undefined,
  })

const LOCATED_CODES = [
  'MESH0203',
  'MESH0205',
  'MESH0207',
  'MESH0210',
  'MESH0501',
  'MESH0503',
  'MESH0601',
  'MESH0608',
  'MESH0609',
  'MESH0610',
]

/** Adds the input's source position to an error. */
function located(
  { parsedFile: file }: IngestContext,
  { path }: { readonly path: KeyPath },
  error: unknown,
): unknown {
  if (
    !(error instanceof MeshError) ||
    error instanceof FileChangedError ||
    !LOCATED_CODES.includes(error.code)
  )
    return error
  const position =
    file.positions.find('value', [...path, 'path']) ?? file.positions.find('value', path)
  return errorAt(
    file,
    position,
    error.code,
    path.includes('image')
      ? `image: ${error.message}`
      : `input ${JSON.stringify(path.at(-1))}: ${error.message}`,
    error.hints,
  )
}

/** Throws MESH0203 unless the image's system matches every host. */
function checkSystem(
  layer: PlannedLayer,
  system: string | undefined,
  derivation: GraphPlan['derivations'][number],
  hosts: readonly string[],
): void {
  if (layer.kind !== 'image' || system === undefined || system === 'any') return
  const other = hosts.find((host) => host !== system && host !== 'any')
  if (other === undefined) return
  throw new MeshError(
    'MESH0203',
    `the image ${layer.name} is for ${system}, and ${derivation.name} may be built on ${other}`,
    {
      hints: [
        `build it on that system alone: needs.host = ["${system}"]`,
        `name an image for ${other} in a block of "when": mesh image ls`,
      ],
    },
  )
}

async function ingestInput(context: IngestContext, input: Input): Promise<Entry> {
  if (input.path !== undefined)
    return ingestPath(context.upload, context.directory, input.path, input)
  if (input.cid !== undefined) {
    const entry = await context.inputOfCid(input.cid, input.size)
    return entry.kind === 'file' ? { ...entry, executable: input.executable ?? false } : entry
  }
  const placedEntries = new Map<string, Entry>()
  for (const [path, fileSource] of Object.entries(input.files ?? {}))
    placedEntries.set(path, await ingestInput(context, fileSource))
  return composeTree(context.upload, placedEntries)
}

export interface PathFilter {
  readonly include?: readonly string[] | undefined
  readonly exclude?: readonly string[] | undefined
  /** Leaves out an entry by its relative path. It cannot be combined with `include`. */
  readonly isOmitted?: (relative: string) => boolean
}

/** Ingests a user-given path. Follows the path itself if it is a symlink, but not symlinks below it. Throws MESH0205. */
export async function ingestPath(
  upload: Upload,
  directory: string,
  path: string,
  { include, exclude = [], isOmitted }: PathFilter = {},
): Promise<Entry> {
  let real: string
  try {
    real = realpathSync(resolve(directory, path))
  } catch (error) {
    if (!hasCode(error, 'ENOENT', 'ENOTDIR', 'ELOOP')) throw error
    throw new MeshError('MESH0205', `${path} does not exist (looked in ${directory})`, {
      cause: error,
    })
  }
  const { sink, leaveOut } = upload
  if (include === undefined)
    return ingest(sink, real, {
      exclude,
      leaveOut: (found) => isOmitted?.(found.relative) === true || leaveOut(found),
    })
  if (!statSync(real).isDirectory())
    throw new MeshError(
      'MESH0203',
      `${path} is no directory, so that include has nothing to choose`,
    )
  const placedEntries = new Map<string, Entry>()
  for (const file of filesBelow(real, { include, exclude, leaveOut }))
    placedEntries.set(file, await ingest(sink, join(real, file)))
  if (placedEntries.size === 0)
    throw new MeshError(
      'MESH0203',
      `no file in ${path} matches ${include.map((glob) => JSON.stringify(glob)).join(' or ')}`,
    )
  return composeTree(upload, placedEntries)
}

/** Lists the non-directories under `root` that match `include` and are not excluded. */
function filesBelow(
  root: string,
  {
    include,
    exclude,
    leaveOut,
  }: {
    readonly include: readonly string[]
    readonly exclude: readonly string[]
    readonly leaveOut: Upload['leaveOut']
  },
): string[] {
  const found: string[] = []
  const ofDirectories = include.filter((glob) => glob.endsWith('/'))
  const visit = (directory: string, isTakenWhole: boolean): void => {
    for (const entry of readdirSync(directory, { withFileTypes: true })) {
      const place = join(directory, entry.name)
      const path = relative(root, place)
      const matches = (globs: readonly string[]): boolean =>
        isIncluded(globs, path, () => entry.isDirectory())
      const isWanted = entry.isDirectory() || isTakenWhole || matches(include)
      if (!isWanted || isExcluded(exclude, path, () => entry.isDirectory())) continue
      if (leaveOut({ path: place, stat: entry })) continue
      if (entry.isDirectory()) visit(place, isTakenWhole || matches(ofDirectories))
      else found.push(path)
      if (found.length > TREE_ENTRIES_MAX)
        throw new MeshError('MESH0210', `more than ${TREE_ENTRIES_MAX} files match`)
    }
  }
  visit(root, false)
  return found
}
