/**
 * The API for derivation files written in TypeScript: `import { defineGraph } from '@buildmesh/mesh/api'`.
 *
 * It produces the JSON form of a derivation file (docs/derivations.md), which is validated on submission. Paths are
 * relative to the file passed to `mesh submit`.
 */
import { isAbsolute, join } from 'node:path'
import { MeshError } from '../base/errors.ts'
import type { GraphDescriptionInput } from './graph-file/description.ts'
import { ProjectInputFinder } from '../compile/cc/project-input-finder.ts'
import { GRAPH_DERIVATIONS_MAX, tooManyDerivations } from '../wire/jobs/graph-pieces.ts'
import { recordOf } from '../base/record-of.ts'

export type GraphDescription = GraphDescriptionInput
type Derivations = NonNullable<GraphDescription['derivation']>
type Sources = NonNullable<GraphDescription['sources']>
type FileInput = NonNullable<Derivations[string]['inputs']>[string]
type FileSource = NonNullable<FileInput['files']>[string]

/** The output of another derivation. */
export interface OutputRef {
  readonly output: string
  /** With `--keep-going`, the job runs without this input if its derivation fails. */
  readonly optional?: boolean
}

/** A file from a URL, with the sha256 that it must have. */
export interface HttpSource extends Placement, Pick<OutputRef, 'optional'> {
  readonly http: {
    readonly urls: readonly string[]
    readonly sha256: string
    readonly name: string
  }
}

/** A local file or directory; put in the store when it is submitted. */
export interface LocalPath extends Placement {
  readonly path: string
  readonly include?: string[]
  readonly exclude?: string[]
}

interface Placement {
  /** Also exposes the input at `./NAME` in the build's working directory. Valid only on inputs. */
  readonly placed?: boolean
  /** Provides a writable copy of the input at `./NAME`. Valid only on inputs. */
  readonly writable?: boolean
}

/** A directory composed of several files and directories. */
export interface Files {
  readonly files: Record<string, FileSource>
}

/** A file or directory that is already in the store. */
export interface Stored {
  readonly cid: string
  readonly executable?: boolean
  /** The exact size in bytes, for a file that only the mirror of a worker has. */
  readonly size?: number
}

export type Input =
  | OutputRef
  | HttpSource
  | LocalPath
  | Files
  | Stored
  | { readonly source: string }

type When = Omit<NonNullable<Derivations[string]['when']>[number], 'inputs'> & {
  readonly inputs?: Readonly<Record<string, Input>>
}
export interface DerivationOptions<Outputs extends readonly string[]> extends Omit<
  Derivations[string],
  'inputs' | 'outputs' | 'when'
> {
  readonly outputs?: Outputs
  readonly inputs?: Readonly<Record<string, Input>>
  readonly when?: readonly When[]
}

export interface GraphBuilder {
  /** Adds a derivation and returns its outputs, for use as inputs of other derivations. */
  derivation<const Outputs extends readonly string[] = readonly ['out']>(
    name: string,
    options: DerivationOptions<Outputs>,
  ): { readonly [Name in Outputs[number]]: OutputRef }
}

export interface GraphOptions {
  /** Default options, merged into every derivation. */
  readonly defaults?: NonNullable<GraphDescription['defaults']>
}

/** Builds a graph with an asynchronous `define` function. */
export function defineGraph(
  define: (graph: GraphBuilder) => Promise<void>,
  options?: GraphOptions,
): Promise<GraphDescription>
/** Builds a graph by calling `define`. Use the result as the derivation file's default export. */
export function defineGraph(
  define: (graph: GraphBuilder) => void,
  options?: GraphOptions,
): GraphDescription
export function defineGraph(
  define: (graph: GraphBuilder) => void | Promise<void>,
  options: GraphOptions = {},
): GraphDescription | Promise<GraphDescription> {
  const derivations = new Map<string, Derivations[string]>()
  const sources = new Map<string, Sources[string]>()
  let isFinished = false

  /** Each source is registered once, however many derivations use it. */
  const converted = new WeakMap<HttpSource, FileInput>()
  const convertSource = (input: HttpSource): FileInput => {
    const { http, ...placement } = input
    const known = converted.getOrInsertComputed(input, () => ({
      source: addSource(sources, http),
      ...placement,
    }))
    return known
  }
  const convert = (
    of: string,
    inputs: Readonly<Record<string, Input | string | null | undefined>>,
  ): Record<string, FileInput> =>
    recordOf(
      Object.entries(inputs).map(([name, input]) => {
        if (typeof input !== 'object' || input === null)
          throw new Error(
            `the input ${JSON.stringify(name)} of the derivation ${JSON.stringify(of)} is ${JSON.stringify(input)}: ${adviceFor(input)}`,
          )
        return [name, 'http' in input ? convertSource(input) : input]
      }),
    )

  const builder: GraphBuilder = {
    derivation(name, { inputs, outputs, when, ...rest }) {
      if (isFinished) throw tooLate(name)
      if (derivations.has(name))
        throw new Error(`the derivation ${JSON.stringify(name)} is defined twice`)
      if (derivations.size + sources.size >= GRAPH_DERIVATIONS_MAX)
        throw tooManyDerivations('the graph')
      derivations.set(name, {
        ...rest,
        ...(outputs === undefined ? {} : { outputs: [...outputs] }),
        ...(inputs === undefined ? {} : { inputs: convert(name, inputs) }),
        ...(when === undefined
          ? {}
          : {
              when: when.map(({ inputs: extra, ...block }) => ({
                ...block,
                ...(extra === undefined ? {} : { inputs: convert(name, extra) }),
              })),
            }),
      })
      const made = (outputs ?? ['out']).map((output) => [output, { output: `${name}.${output}` }])
      // Object.fromEntries loses the types of the keys.
      // oxlint-disable-next-line typescript/no-unsafe-type-assertion
      return Object.fromEntries(made) as {
        [Name in (typeof outputs & readonly string[])[number]]: OutputRef
      }
    },
  }
  const finish = (): GraphDescription => {
    isFinished = true
    return {
      mesh: 1,
      ...options,
      sources: Object.fromEntries(sources),
      derivation: Object.fromEntries(derivations),
    }
  }
  const done = define(builder)
  // A synchronous arrow function without braces also returns a value, so test for a promise.
  return done instanceof Promise ? done.then(finish) : finish()
}

/** Returns the error for a derivation added by a function that was not awaited. It surfaces as an uncaught error. */
const tooLate = (name: string): MeshError =>
  new MeshError(
    'MESH0203',
    `the derivation ${JSON.stringify(name)} is added after the function of defineGraph has ended`,
    { hints: ['await all that adds derivations: forEach does not wait for an async function'] },
  )

const adviceFor = (input: unknown): string =>
  typeof input === 'string'
    ? `a file is path(${JSON.stringify(input)})`
    : 'is there an output of that name?'

/** Sources fetched over HTTP. */
export const source = {
  /** `name` is shown in lists; by default the last part of the first URL. */
  http(
    urls: string | readonly string[],
    {
      sha256,
      name: given,
      placed,
      writable,
    }: { readonly sha256: string; readonly name?: string } & Placement,
  ): HttpSource {
    const list = typeof urls === 'string' ? [urls] : urls
    const last = list[0]?.split(/[?#]/)[0]?.split('/').at(-1) ?? ''
    const name = (given ?? last).replaceAll(/[^A-Za-z0-9_.+-]/g, '_').slice(0, 100)
    return {
      http: { urls: list, sha256, name: name || 'source' },
      ...(placed && { placed }),
      ...(writable && { writable }),
    }
  },
}

/** Refers to a path relative to the graph file. `include` filters a directory: `{ include: ['**\/*.h'] }` keeps headers. */
export function path(
  relative: string,
  options: {
    readonly include?: readonly string[]
    readonly exclude?: readonly string[]
    readonly placed?: boolean
    readonly writable?: boolean
  } = {},
): LocalPath {
  const { include, exclude, ...placing } = options
  return {
    path: relative,
    ...(include === undefined ? {} : { include: [...include] }),
    ...(exclude === undefined ? {} : { exclude: [...exclude] }),
    ...placing,
  }
}

/** Composes one input directory from files and directories, keyed by their paths in it. */
export function files(parts: Readonly<Record<string, LocalPath | Stored>>): Files {
  return { files: { ...parts } }
}

/**
 * Returns a function that finds the inputs of a C or C++ compile in the project at the absolute path `top`. The
 * function takes a command line and its working directory, and returns a tree of the sources and their includes. All
 * paths are relative to `top`.
 */
export function compilerInputs(
  top: string,
): (words: readonly string[], directory?: string) => Files {
  if (!isAbsolute(top))
    throw new Error(
      `compilerInputs needs an absolute path, not ${JSON.stringify(top)}: begin it with import.meta.dirname`,
    )
  const project = new ProjectInputFinder(top)
  return (words, directory = '.') => {
    const read = project.of(words, directory).filter((file) => !file.startsWith('../'))
    if (read.length === 0)
      throw new Error(
        `the command ${JSON.stringify(words.join(' '))} names no source of C or C++ in ${join(top, directory)}`,
      )
    return files(Object.fromEntries(read.map((file) => [file, path(join(top, file))])))
  }
}

/** Refers to stored content by the CID that `mesh put` printed. */
export function cid(text: string, options: Omit<Stored, 'cid'> = {}): Stored {
  return { cid: text, ...options }
}

/** Registers a source and returns its key. Different sources with the same name get a digest suffix. */
function addSource(sources: Map<string, Sources[string]>, http: HttpSource['http']): string {
  const { urls, sha256, name } = http
  const before = sources.get(name)
  const key =
    before === undefined || before.sha256 === sha256 ? name : `${name}-${sha256.slice(0, 8)}`
  sources.set(key, { urls: [...new Set([...(sources.get(key)?.urls ?? []), ...urls])], sha256 })
  return key
}
