/**
 * Reduces a verified result to the paths that its compile read or found absent, and later checks only those (docs/compile-path.md).
 *
 * Each line of the list is a real path, a NUL and a state: that of `layerEntryFingerprint`, `*` for a file whose
 * contents do not matter, or for a directory a slash followed by the names that it must lack, each with a slash after
 * it.
 */
import { basename, dirname } from 'node:path'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import type { FileIndex, FileNode, Witnesses } from '../../inputs/file-index.ts'
import { layerEntryFingerprint } from '../../job/derivation.ts'
import type { LocalCache } from '../../job/local-cache.ts'
import type { RecordedResult } from '../../job/object-record.ts'
import type { Result } from '../../job/result.ts'
import { cacheKeyVariables, type Trace } from '../../trace/trace.ts'
import type { Frame, PlanRequest } from './frame.ts'
import { messageStylesOf } from './message-style.ts'
import type { PlacedToolchain } from './placer.ts'
import type { Delivery, Plan } from './plan.ts'
import { fromRelocatedPath, toRelocatedPath } from './relocation.ts'
import { optionalInputsOf, showsStyle } from './split-key.ts'
import { identityMismatchOf } from './verify.ts'

/** What the verification of a result has relied on. */
export interface Proof extends Witnesses {
  readonly trace: Trace
  readonly used: ReadonlySet<FileNode>
}

export interface Recalled extends Delivery {
  readonly entry: RecordedResult
  readonly files: readonly FileNode[]
}

const styleOf = ({ style }: PlacedToolchain, { own }: Plan['styles']): Digest =>
  sha256(JSON.stringify([style, own]))

/** Returns undefined if the result depends on more than the list can hold. Only its full key then finds it. */
export function recordOf(plan: Plan, result: Result, proof: Proof): RecordedResult | undefined {
  const { job, inputs, placed, tools, styles, index } = plan
  const { trace, used, nodes, absent } = proof
  const unlisted = [job.images, plan.precompiled, trace.listed, trace.loaded, trace.pluginLines]
  if (unlisted.some(({ length }) => length > 0) || plan.usesDate || plan.times.size > 0)
    return undefined
  const optional = new Set(optionalInputsOf(plan))
  const counted = new Set(used)
  for (const node of inputs.nodes)
    if (node.kind === 'file' && !optional.has(node)) counted.add(node)
  const source = index.walk(inputs.cwd, plan.command.source)?.node
  // The compiler may look at its own outputs, which make no difference.
  const outputs = Array.from(result.files.keys(), (path) =>
    fromRelocatedPath(path, plan.relocation),
  )
  const lackedBy = (directory: FileNode): string[] => {
    const written = outputs.flatMap((path) =>
      dirname(path) === (directory.path || '/') ? basename(path) : [],
    )
    return (absent.get(directory) ?? []).filter((name) => !written.includes(name))
  }
  let files = ''
  for (const node of new Set([...counted, ...nodes, ...absent.keys()])) {
    const { kind, path } = node
    const entry = counted.has(node) ? placed.get(node) : undefined
    if (kind === 'dir') files += `${path}\0/${[...lackedBy(node), ''].join('/')}\n`
    else if (kind === 'link') files += `${path}\0>${index.targetOf(node)}\n`
    else if (node !== source && !tools.placed.has(node) && (entry || !outputs.includes(path)))
      files += `${path}\0${entry === undefined ? '*' : layerEntryFingerprint(entry)}\n`
  }
  const hasEqualFiles = new Set(used.values().map(({ digest }) => digest)).size < used.size
  return {
    fixed: plan.fixed,
    key: plan.key,
    files,
    hasEqualFiles,
    removed: trace.removed,
    relocation: plan.relocation,
    tie: plan.tie?.text,
    tieId: plan.tie?.id,
    secret: plan.secret,
    variables: cacheKeyVariables(trace),
    marksOthersOnce: inputs.marksOthersOnce,
    style: showsStyle(plan, result) ? styleOf(tools, styles) : undefined,
    isStyleShared: styles.ofJob !== styles.own,
  }
}

/** Returns what the delivery of a recorded result needs, if the compiler would give that result now. Throws LocalOnly. */
export function recall(
  entry: RecordedResult,
  frame: Frame,
  tools: PlacedToolchain,
  { context: { env }, cache }: PlanRequest,
): Recalled | undefined {
  const { relocation, style, marksOthersOnce } = entry
  const { index, toolchain, cwdNode, command } = frame
  const styles = messageStylesOf(env, toolchain, entry.isStyleShared)
  if (style !== undefined && style !== styleOf(tools, styles)) return undefined
  if (entry.variables.some((name) => env[name] !== toolchain.env[name])) return undefined
  const files = unchangedFilesIn(entry.files, index, cache)
  const source = index.walk(cwdNode, command.source)?.node
  if (files === undefined || source === undefined) return undefined
  files.push(source)
  const outputDirectories = frame.outputDirectories.map(
    (path) => toRelocatedPath(path, relocation) || '/',
  )
  const recalled = {
    ...frame,
    entry,
    files,
    relocation,
    styles,
    times: new Map(),
    placed: tools.placed,
    inputs: { marksOthersOnce },
    job: { outputDirectories },
  }
  const isAlike = !entry.hasEqualFiles || identityMismatchOf(recalled, files) === undefined
  return isAlike ? recalled : undefined
}

/** Returns the files whose contents count, if each line holds. */
function unchangedFilesIn(
  list: string,
  index: FileIndex,
  { facts }: LocalCache,
): FileNode[] | undefined {
  const files: FileNode[] = []
  for (const line of list.split('\n').slice(0, -1)) {
    const end = line.indexOf('\0')
    const node = end < 0 ? undefined : index.entryAt(line.slice(0, end))
    const state = line.slice(end + 1)
    if (node?.kind === 'dir') {
      if (!state.startsWith('/') || !index.lacksAll(node, state)) return undefined
    } else if (node?.kind === 'link') {
      if (state !== `>${index.targetOf(node)}`) return undefined
    } else if (node?.kind !== 'file') return undefined
    else if (state !== '*') {
      if (state !== index.digestOf(node, facts) + (node.isExecutable ? 'x' : '')) return undefined
      files.push(node)
    }
  }
  return files
}
