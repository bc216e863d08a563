/** The graph source for Nix or Guix derivations passed to `mesh submit`. */
import { basename } from 'node:path'
import { isMeshError, MeshError } from '../../base/errors.ts'
import type { BuildLimits } from '../../nix/build-limits.ts'
import { uniqueDerivationName } from '../../nix/derivation-graph.ts'
import { parseDerivation } from '../../nix/derivation-text.ts'
import {
  downloadsOf,
  parseDownloadSecrets,
  withDownloadOptions,
} from '../../nix/download-options.ts'
import { outputVariableOf } from '../../nix/mesh-derivation.ts'
import type { GraphSource, LeftOutTargets } from '../../client/upload/graph-source.ts'
import { outputFileName } from '../../client/outputs/output-directory.ts'
import { readTree } from '../../client/api/read-tree.ts'
import { userCacheDirectory } from '../../client/invocation/user-cache.ts'
import type { OnRefused, PlannedBuilds } from '../../nix/derivation-graph.ts'
import { bootstrapWarningOf } from './bootstrap-warning.ts'
import { findMirrorUrls } from './download-mirrors.ts'
import { NixObjectFinder } from './find-objects.ts'
import { KnownContents } from './known-contents.ts'
import { openLocalGuix } from './local-guix.ts'
import { openLocalNix } from './local-nix.ts'
import { LocalNixStoreReader } from './local-objects.ts'
import { findDerivation, readDrvFile } from './read-derivations.ts'
import { graphFromDrvFiles } from './nix-graph.ts'
import { GRAPH_DERIVATIONS_MAX, tooManyDerivations } from '../../wire/jobs/graph-pieces.ts'
import { leftOutLinesOf } from './left-out.ts'
import { withoutOutputNames } from './listed-derivations.ts'

interface DrvSourceOptions {
  /** Whether to build from source what a failing binary cache may have. */
  readonly fallback: boolean
  /** Whether to build the given derivations even if their outputs exist. */
  readonly rebuilds: boolean
  /** Whether to leave out the targets that need a derivation which mesh refuses. */
  readonly keepsGoing?: boolean
  /** Limits of single derivations, by their file names. */
  readonly limits?: ReadonlyMap<string, BuildLimits>
  /** The values of `--netrc` and `--impure-env`. */
  readonly netrc?: string | undefined
  readonly impureEnv?: readonly string[]
}

/** Throws MESH0206 if `FILE.drv!NAME` names an output that the derivation lacks. */
function checkOutputNames(word: string): void {
  const file = withoutOutputNames(word)
  if (file === word) return
  const { root, path, copy = root + path } = findDerivation(file)
  const known = parseDerivation(readDrvFile(copy), copy).outputs.map(({ name }) => name)
  const names = word.slice(file.length + 1).split(',')
  const absent = names.find((name) => name !== '*' && !known.includes(name))
  if (absent !== undefined)
    throw new MeshError('MESH0206', `${file} has no output ${absent}, only ${known.join(', ')}`)
}

/** Opens `.drv` files as a graph source. Throws MESH0203 for an empty list, and MESH0210 for too many. */
export function openDrvGraphSource(
  paths: readonly string[],
  { fallback, rebuilds, keepsGoing, limits, netrc, impureEnv = [] }: DrvSourceOptions = {
    fallback: true,
    rebuilds: false,
  },
  unevaluated: LeftOutTargets = new Map(),
): GraphSource {
  if (paths.length === 0)
    throw new MeshError('MESH0203', 'none of the derivations can be evaluated', {
      hints: leftOutLinesOf(unevaluated),
    })
  const secrets = parseDownloadSecrets(netrc, impureEnv)
  const { size } = new Set(paths)
  if (size > GRAPH_DERIVATIONS_MAX) throw tooManyDerivations('the list', size)
  for (const path of paths) checkOutputNames(path)
  const files = [...new Set(paths.map(withoutOutputNames))].map(findDerivation)
  const taken = new Set<string>()
  const wanted = new Map(files.map(({ path }) => [path, uniqueDerivationName(path, taken)]))
  /** Maps each output's file name to the name of its store object. */
  const objects = new Map<string, string>()
  const leftOut = new Map(unevaluated)
  const onRefused: OnRefused = (path, error) => {
    if (keepsGoing !== true || !isMeshError(error) || error.code !== 'MESH0203') throw error
    const name = wanted.get(path)
    if (name !== undefined) leftOut.set(name, error.message)
    wanted.delete(path)
    if (wanted.size === 0) throw error
  }
  for (const { root, path, copy = root + path } of files)
    try {
      for (const output of parseDerivation(readDrvFile(copy), copy).outputs)
        objects.set(
          outputFileName(wanted.get(path) ?? '', outputVariableOf(output.name)),
          basename(output.path),
        )
    } catch (error) {
      onRefused(path, error)
    }
  const copies = new Map(files.map(({ path, copy }) => [path, copy]))
  const warned = new Set<string>()
  return {
    places: [...objects.keys()],
    hints: [],
    leftOut,
    async graph(client, upload, early) {
      const { context } = client
      const warn = (text: string | undefined): void => {
        if (text === undefined || warned.has(text)) return
        warned.add(text)
        void context.stderr.write(`! ${text}\n`)
      }
      const { root = '', path = '' } = files[0] ?? {}
      const nixStore = path.startsWith('/gnu/')
        ? openLocalGuix(context)
        : openLocalNix(context, root)
      const known = new KnownContents(context.clock, userCacheDirectory(context.env, 'store-paths'))
      const reader = new LocalNixStoreReader(upload, known)
      await using finder = new NixObjectFinder({ client, nixStore, reader, root, fallback, warn })
      const onPlanned = (toBuild: PlannedBuilds): void => {
        const failure = finder.unconfirmed.warningFor(toBuild)
        warn(failure && `${failure} (--no-fallback refuses that)`)
        warn(bootstrapWarningOf(toBuild))
        if (wanted.keys().some((target) => !toBuild.has(target)))
          warn('some targets exist already; their jobs only collect them, and build nothing')
      }
      const planned = await graphFromDrvFiles(
        {
          ...{ upload, early, nixStore, reader, find: finder.find, rebuilds, onPlanned },
          onRefused: keepsGoing === true ? onRefused : undefined,
        },
        files,
        wanted,
      )
      const downloads = await downloadsOf(planned, ({ where = '' }) => {
        const file = copies.get(where) ?? root + where
        return parseDerivation(readDrvFile(file), file)
      })
      const mirrors = await findMirrorUrls({ context, root, warn }, downloads)
      const graph = withDownloadOptions(planned, downloads, (one) => ({
        ...secrets,
        mirrorUrls: mirrors.get(one),
      }))
      const derivations = graph.derivations.map((derivation) => ({
        ...derivation,
        run: { ...derivation.run, ...limits?.get(basename(derivation.where ?? '')) },
      }))
      return { ...graph, derivations }
    },
    // Extract the store object itself from the output, which holds its whole closure.
    async placed({ name, entry }, read) {
      if (entry.kind !== 'dir') throw new MeshError('MESH0210', `the output ${name} is no closure`)
      const tree = await readTree(read, entry)
      const object = tree.find((child) => child.name === objects.get(name))
      if (object === undefined)
        throw new MeshError('MESH0210', `the output ${name} is not in its closure`)
      return { name, entry: object.entry }
    },
  }
}
