/**
 * Derivation files written in TypeScript: `import { defineGraph } from '@buildmesh/mesh/api'`.
 *
 * What is made here has the form of a derivation file in JSON (docs/derivations.md) and is checked as
 * one when it is submitted. Paths are relative to the file that `mesh submit` is given.
 */
import { isAbsolute, join } from 'node:path'
import { MeshError } from '../base/errors.ts'
import { DERIVATIONS_MAX, tooManyDerivations } from '../wire/jobs/derivation.ts'
import type { GraphDescriptionInput } from './graph-file/description.ts'
import { ProjectFiles } from '../compile/cc/project-files.ts'

export type GraphDescription = GraphDescriptionInput
type Derivations = NonNullable<GraphDescription['derivation']>
type Sources = NonNullable<GraphDescription['sources']>
type FileInput = NonNullable<Derivations[string]['inputs']>[string]
type FilePart = NonNullable<FileInput['files']>[string]

/** The output of another derivation. */
export interface OutputRef {
  readonly output: string
}

/** A file from a URL, with the sha256 that it must have. */
export interface HttpSource {
  readonly http: {
    readonly urls: readonly string[]
    readonly sha256: string
    readonly name: string
  }
}

/** A local file or directory; put in the store when it is submitted. */
export interface LocalPath {
  readonly path: string
  readonly include?: string[]
  readonly exclude?: string[]
  /** The build finds the input at `./NAME` of its working directory as well. Only inputs may have it. */
  readonly placed?: boolean
  /** The input is at `./NAME` as a copy that the build may change. Only inputs may have it. */
  readonly writable?: boolean
}

/** A directory put together from several places. */
export interface Files {
  readonly files: Record<string, FilePart>
}

/** What is in the store already. */
export interface Stored {
  readonly cid: string
  readonly executable?: boolean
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
  /** Adds a derivation; gives its outputs, to be used as inputs of others. */
  derivation<const Outputs extends readonly string[] = readonly ['out']>(
    name: string,
    options: DerivationOptions<Outputs>,
  ): { readonly [Name in Outputs[number]]: OutputRef }
}

export interface GraphOptions {
  /** Merged into every derivation. */
  readonly defaults?: NonNullable<GraphDescription['defaults']>
}

/** For a generator that has to wait for something. */
export function defineGraph(
  define: (graph: GraphBuilder) => Promise<void>,
  options?: GraphOptions,
): Promise<GraphDescription>
/** The graph that `define` builds: the default export of a derivation file. */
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

  const convert = (
    of: string,
    inputs: Readonly<Record<string, Input | string | null | undefined>>,
  ): Record<string, FileInput> =>
    Object.fromEntries(
      Object.entries(inputs).map(([name, input]): [string, FileInput] => {
        if (typeof input !== 'object' || input === null)
          throw new Error(
            `the input ${JSON.stringify(name)} of the derivation ${JSON.stringify(of)} is ${JSON.stringify(input)}: ${adviceFor(input)}`,
          )
        return [name, 'http' in input ? { source: addSource(sources, input) } : input]
      }),
    )

  const builder: GraphBuilder = {
    derivation(name, { inputs, outputs, when, ...rest }) {
      if (isFinished) throw tooLate(name)
      if (derivations.has(name))
        throw new Error(`the derivation ${JSON.stringify(name)} is defined twice`)
      if (derivations.size + sources.size >= DERIVATIONS_MAX) throw tooManyDerivations('the graph')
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
      // Object.fromEntries cannot say that its keys are the names that it was given.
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
  // A function without braces returns what `derivation` gave it.
  return done instanceof Promise ? done.then(finish) : finish()
}

/** This error is thrown in a function that the generator has not awaited, and ends the command as an uncaught one. */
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
    options: { readonly sha256: string; readonly name?: string },
  ): HttpSource {
    const list = typeof urls === 'string' ? [urls] : urls
    const last = list[0]?.split(/[?#]/)[0]?.split('/').at(-1) ?? ''
    const name = (options.name ?? last).replaceAll(/[^A-Za-z0-9_.+-]/g, '_').slice(0, 100)
    return { http: { urls: list, sha256: options.sha256, name: name || 'source' } }
  },
}

/** A file or directory beside the graph file. With `include` only what matches: `{ include: ['**\/*.h'] }` is a tree of headers. */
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

/** One input tree out of several files and directories, by their paths in it. */
export function files(parts: Readonly<Record<string, LocalPath | Stored>>): Files {
  return { files: { ...parts } }
}

/**
 * For compiles of C and C++ below the absolute path `top`. The function that it gives takes the words of a command and the
 * directory below `top` in which that runs. It gives a tree of the sources that the command names and of all that they
 * include, by their paths below `top`.
 */
export function compilerInputs(
  top: string,
): (words: readonly string[], directory?: string) => Files {
  if (!isAbsolute(top))
    throw new Error(
      `compilerInputs needs an absolute path, not ${JSON.stringify(top)}: begin it with import.meta.dirname`,
    )
  const project = new ProjectFiles(top)
  return (words, directory = '.') => {
    const read = project.of(words, directory).filter((file) => !file.startsWith('../'))
    if (read.length === 0)
      throw new Error(
        `the command ${JSON.stringify(words.join(' '))} names no source of C or C++ in ${join(top, directory)}`,
      )
    return files(Object.fromEntries(read.map((file) => [file, path(join(top, file))])))
  }
}

/** Something that is in the store, as printed by `mesh put`. */
export function cid(text: string, options: { readonly executable?: boolean } = {}): Stored {
  return { cid: text, ...options }
}

/** The name of the source in the file; two sources of one name are told apart by their digests. */
function addSource(sources: Map<string, Sources[string]>, { http }: HttpSource): string {
  const { urls, sha256, name } = http
  const before = sources.get(name)
  const key =
    before === undefined || before.sha256 === sha256 ? name : `${name}-${sha256.slice(0, 8)}`
  sources.set(key, { urls: [...new Set([...(sources.get(key)?.urls ?? []), ...urls])], sha256 })
  return key
}
