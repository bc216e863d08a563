/**
 * Predicts the source files and variables of a crate from its text, without running rustc. The prediction ignores `cfg`,
 * and may miss what macros generate: the trace of the compile then shows the rest.
 */
import { dirname } from 'node:path'
import type { Digest } from '../../../wire/core/digest.ts'
import type { FileNode } from '../../inputs/file-index.ts'
import type { InputSet } from './input-set.ts'

const LINE_COMMENT = /^[ \t]*\/\/.*/gm
const MODULE = /\bmod\s+(?:r#)?([\p{ID_Continue}$]+)\s*[;{]/gu
const VARIABLE = /env!\s*\(\s*"([^"\\=\0]+)"/g
const INCLUDE =
  /\binclude\w*!\s*[({]\s*(?:concat!\s*\(\s*env!\s*\(\s*"(\w+)"\s*\)\s*,\s*)?r?#*"([^"\n]+)"/g
const ATTRIBUTE = /#!?\[[^\]]{1,2000}\]/g
const PATH_VALUE = /=\s*r?#*"((?:\.\.?\/)*\w[\w-]*[./][\w./-]*|(?<=path = ")\w+)"/g

interface Mentions {
  readonly modules: readonly string[]
  /** Paths, each relative to the variable `base` if it has one. */
  readonly paths: readonly { readonly base: string | undefined; readonly path: string }[]
  /** One entry for each `env!` and `option_env!`. */
  readonly variables: readonly string[]
}

export interface SourceVariables {
  readonly named: ReadonlySet<string>
  /** Whether the crate has sources that its build script wrote. */
  readonly hasGenerated: boolean
}

const scanned = new WeakMap<FileNode, Mentions & { readonly digest: Digest }>()

export function scanRustSource(source: string): Mentions {
  const text = source.replaceAll(LINE_COMMENT, '')
  const all = (pattern: RegExp, within = text): string[] =>
    [...within.matchAll(pattern)].map(([, match = '']) => match)
  // The clone lets go of the file's text, which each substring would keep in memory.
  return structuredClone({
    modules: [...new Set(all(MODULE))],
    paths: [
      ...text.matchAll(INCLUDE).map(([, base, path = '']) => ({ base, path })),
      ...all(PATH_VALUE, text.match(ATTRIBUTE)?.join('') ?? '').map((path) => ({
        base: undefined,
        path,
      })),
    ],
    variables: all(VARIABLE),
  })
}

/** Adds the sources that `root` leads to. Named files that `isWanted` refuses are left to the trace. Throws LocalOnly. */
export function addSources(
  inputs: InputSet,
  root: string,
  {
    env,
    isWanted,
  }: {
    readonly env: Readonly<Record<string, string | undefined>>
    readonly isWanted: (path: string) => boolean
  },
): SourceVariables {
  const files = new Map<FileNode, string>()
  const add = (path: string): void => {
    const node = inputs.find(path)
    if (node?.kind !== 'file' || (path !== root && !isWanted(path))) return
    inputs.add(path)
    if (!files.has(node) && (path === root || path.endsWith('.rs'))) files.set(node, path)
  }
  const addAllBelow = (directory: string): void => {
    for (const path of inputs.filesBelow(directory)) if (path.endsWith('.rs')) add(path)
  }
  // The scan does not tell which inline module contains which, so each name is tried within each other one.
  const addModules = (directory: string, mentions: Mentions, seen = new Set<FileNode>()): void => {
    const node = inputs.find(directory)
    if (node?.kind !== 'dir' || seen.has(node)) return
    seen.add(node)
    // `#[path]` within an inline module is relative to that module's directory.
    for (const { base, path } of mentions.paths)
      if (base === undefined && path.endsWith('.rs')) add(`${directory}/${path}`)
    for (const name of mentions.modules) {
      if (name.startsWith('$')) addAllBelow(directory)
      add(`${directory}/${name}.rs`)
      add(`${directory}/${name}/mod.rs`)
      addModules(`${directory}/${name}`, mentions, seen)
    }
  }
  const { OUT_DIR, CARGO_MANIFEST_DIR = '.' } = env
  if (OUT_DIR !== undefined) addAllBelow(OUT_DIR)
  const hasGenerated = files.size > 0
  add(root)
  const named = new Set<string>()
  for (const [node, file] of files) {
    const mentions = mentionsOf(inputs, node)
    const { paths, variables } = mentions
    const directories = [dirname(file), file.replace(/\.rs$/, '')]
    for (const name of variables) named.add(name)
    for (const { base, path } of paths) {
      const bases =
        base === undefined && !path.startsWith('/')
          ? [...directories.slice(0, 2), CARGO_MANIFEST_DIR].map((one) => `${one}/`)
          : [env[base ?? ''] ?? '']
      for (const one of bases) add(one + path)
      if (base === undefined) directories.push(`${dirname(file)}/${path}`)
    }
    for (const directory of directories) addModules(directory, mentions)
  }
  return {
    named,
    hasGenerated: hasGenerated || (OUT_DIR !== undefined && named.has('OUT_DIR')),
  }
}

function mentionsOf({ index }: InputSet, node: FileNode): Mentions {
  let known = scanned.get(node)
  if (known !== undefined && known.digest === node.digest) return known
  const { bytes, digest } = index.readSource(node)
  if (known?.digest !== digest)
    scanned.set(node, (known = { ...scanRustSource(bytes.toString()), digest }))
  return known
}
