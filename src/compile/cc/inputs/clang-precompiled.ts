/**
 * Finds the inputs that clang's precompiled headers add to a compile. Such a header records the path and modification time
 * of each file that went into it, and clang reads those files again and compares the times.
 */
import { readSync } from 'node:fs'
import { readPchInputs, type PchInput } from '../../../formats/clang-pch.ts'
import { openFile } from '../../../io/fs/file-io.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { FactCache, FileIndex, FileNode } from '../../inputs/file-index.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import type { CompileCommand } from '../command/compile-command.ts'
import type { CompilerDefaults, Inputs } from './find-inputs.ts'

/** The list of inputs is near the start of the file, and takes about 200 bytes for each. */
const HEAD_BYTES = 8 * 1024 * 1024

export interface PrecompiledHeader {
  readonly path: string
  readonly inputs: readonly PchInput[]
}

const known = new WeakMap<FileNode, { digest: Digest; inputs: PchInput[] | undefined }>()

/** Returns the headers of `-include-pch`, and those that the driver finds beside a header of `-include`. Throws LocalOnly. */
export function findPrecompiledHeaders(
  index: FileIndex,
  command: CompileCommand,
  { cwd, builtIns, facts }: { cwd: string; builtIns: CompilerDefaults; facts: FactCache },
): PrecompiledHeader[] {
  if (!builtIns.isClang) return []
  const paths = [
    ...command.precompiled,
    ...builtIns.forced.flatMap((one) => [`${one}.pch`, `${one}.gch`]),
  ]
  return paths.flatMap((path) => {
    const node = index.walk(index.root, path.startsWith('/') ? path : `${cwd}/${path}`)?.node
    if (node === undefined) return []
    const digest = index.digestOf(node, facts)
    if (known.get(node)?.digest !== digest)
      known.set(node, { digest, inputs: ifAccessible(() => readPchInputs(headOf(node))) })
    const inputs = known.get(node)?.inputs
    if (inputs === undefined) throw new LocalOnly(because('unknownPrecompiledFormat', path))
    return [{ path, inputs }]
  })
}

function headOf({ path, size }: FileNode): Buffer {
  using file = openFile(path, 'r')
  const head = Buffer.allocUnsafe(Math.min(size, HEAD_BYTES))
  return head.subarray(0, readSync(file.fd, head))
}

/** Returns the files whose modification times clang records or compares. */
export function timedFilesOf(
  index: FileIndex,
  { output, options }: CompileCommand,
  { inputs, headers }: { inputs: Inputs; headers: readonly PrecompiledHeader[] },
): FileNode[] {
  if (output === 'header' && !options.includes('-fno-pch-timestamp'))
    return [...inputs.nodes].filter(({ kind }) => kind === 'file')
  return headers
    .flatMap((header) => header.inputs)
    .flatMap(({ path, isTimed }) => (isTimed ? (index.walk(inputs.cwd, path)?.node ?? []) : []))
}
