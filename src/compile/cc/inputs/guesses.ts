/** The scan ignores conditions and comments. This module drops what it found unless that is plainly source, or is really used. */
import type { FileIndex, FileNode } from '../../inputs/file-index.ts'
import type { Inputs } from './find-inputs.ts'
import { cachedParsedSource, pathOfHeader } from './parsed-sources.ts'

/** Headers, sources, and the inputs of generators that `#line` names. */
const SOURCE =
  /\.(?:[chit](?:pp|xx|cc|\+\+)?|cc|hh|in[cl]|def|mm?|s|cuh?|moc|gch|yy?|ll?|rl|re|gperf|pyx|xs)$/i
export const PRIVATE_NAME = /(?:^|[._-])(?:secrets?|credentials|passwords?)\./i

/** The files that a compile uses, according to the local preprocessor. */
interface Uses {
  readonly files: readonly string[]
  readonly assemblerInputs: readonly string[]
}

export interface CheckedInputs extends Inputs {
  /** The files that the scan found and that are not plainly source, whether they were dropped or not. */
  readonly doubtful: readonly FileNode[]
}

export function withoutGuesses(
  index: FileIndex,
  inputs: Inputs,
  uses: Uses | undefined,
): CheckedInputs {
  const doubtful = inputs.guessed.filter((file) => !isPlainSource(file, inputs))
  if (doubtful.length === 0) return { ...inputs, doubtful }
  const dropped = new Set(doubtful).difference(uses ? usedFiles(index, inputs, uses) : new Set())
  return {
    ...inputs,
    doubtful,
    nodes: inputs.nodes.difference(dropped),
    optional: inputs.optional.filter((node) => !dropped.has(node)),
  }
}

function isPlainSource(file: FileNode, { systemDirectories }: Inputs): boolean {
  const { name, path, parent } = file
  if (PRIVATE_NAME.test(name)) return false
  return (
    SOURCE.test(name) ||
    parent.name.endsWith('.gch') ||
    (cachedParsedSource(file)?.directives.includes.length ?? 0) > 0 ||
    (!name.includes('.') && systemDirectories.some((one) => path.startsWith(`${one.path}/`)))
  )
}

function usedFiles(
  index: FileIndex,
  { cwd, searchDirectories }: Inputs,
  uses: Uses,
): Set<FileNode> {
  const used = new Set(uses.files.flatMap((path) => index.walk(cwd, path)?.node ?? []))
  // The set grows during the loop, since the assembler's files may include further ones.
  const names = new Set(uses.assemblerInputs)
  for (const name of names)
    for (const directory of [cwd, ...searchDirectories]) {
      const node = index.walk(directory, pathOfHeader(`"${name}"`))?.node
      if (node === undefined) continue
      used.add(node)
      for (const inner of cachedParsedSource(node)?.directives.assemblerInputs ?? [])
        names.add(inner)
    }
  return used
}
