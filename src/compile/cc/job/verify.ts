/**
 * Decides whether a result is what the compiler would give on this machine now. The scanner only predicts a compile's
 * inputs. The trace has what the compile really read and looked for, and each line of it must hold here.
 */
import { basename, dirname } from 'node:path'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { Context } from '../../../client/invocation/context.ts'
import type { FileNode } from '../../inputs/file-index.ts'
import { findPluginMismatch } from '../../plugins/verify.ts'
import { cacheKeyVariables, pluginTraceOf, type Trace } from '../../trace/trace.ts'
import type { Delivery, Plan } from './plan.ts'
import { toRelocatedPath, fromRelocatedPath } from './relocation.ts'
import { directivesOf } from '../inputs/parsed-sources.ts'
import { because, type UncachedReason } from '../../local/local-reason.ts'

/** Paths that are not inputs. Compilers use them to generate random names and to locate themselves. */
const NO_INPUTS = new Set(['/dev/null', '/dev/urandom', '/proc/self/fd', '/proc/self/exe'])

/** Variables that a worker or the job's script sets, whatever this machine has. */
const SET_IN_JOB = /^(?:HOME|TMPDIR|TZ|(?:OLD)?PWD|LD_PRELOAD|out|MESH_.*|mesh_.*)$/

type Identities = Pick<Delivery, 'toolchain' | 'dependencyFile' | 'inputs' | 'index'>

/** The part of a plan that a trace is compared with. */
export interface PredictedInputs
  extends Identities, Pick<Plan, 'cwdNode' | 'relocation' | 'placed' | 'job' | 'usesDate'> {
  readonly command: Pick<Plan['command'], 'program' | 'source'>
}

export interface TracedCompile {
  readonly trace: Trace
  /** The files that the compile wrote, by their paths in the job. */
  readonly outputs: Pick<ReadonlySet<string>, 'has'>
  /** Whether the compile ran in a sandbox, or its result has been verified before. */
  readonly isHermetic: boolean
  /** Receives the input files that the compile read or found. */
  readonly used: Set<FileNode>
}

/** Returns why the result must not be used or cached, or undefined if it is valid. Throws LocalOnly. */
export function findTraceMismatch(
  plan: PredictedInputs,
  observed: TracedCompile,
  env: Context['env'],
): UncachedReason | undefined {
  const { trace } = observed
  const [call] = trace.untraceable
  if (call !== undefined) return because('untraceableCall', call)
  if (trace.dates.length > 0 && !plan.usesDate) return because('readsClock')
  const variable = cacheKeyVariables(trace).find((name) => env[name] !== plan.job.env[name])
  if (variable !== undefined) return because('variableSet', variable)
  return trace.loaded.length + trace.pluginLines.length === 0
    ? fileMismatchOf(plan, observed)
    : mismatchWithPlugins(plan, observed, env)
}

function mismatchWithPlugins(
  plan: PredictedInputs,
  observed: TracedCompile,
  env: Context['env'],
): UncachedReason | undefined {
  const { index, cwdNode, placed, toolchain, job } = plan
  const nodeAt = (path: string): FileNode | undefined =>
    index.walk(cwdNode, fromRelocatedPath(path, plan.relocation))?.node
  const loaded: FileNode[] = []
  for (const path of observed.trace.loaded) {
    const node = nodeAt(path)
    if (node === undefined || !placed.has(node) || !toolchain.mayLoadPlugins)
      return because('unforeseenInput', path)
    loaded.push(node)
  }
  const trace = pluginTraceOf(observed.trace)
  const mismatch = findPluginMismatch({ loaded, trace, placed, tracer: toolchain.tracer })
  if (mismatch !== undefined) return mismatch
  // Unlike the compiler, a plug-in may put any variable, and any name in a directory, into the object.
  const variable = trace.variables.find(
    (name) => env[name] !== job.env[name] || SET_IN_JOB.test(name),
  )
  if (variable !== undefined) return because('variableSet', variable)
  const [path] = [...trace.listed, ...trace.removed, ...trace.found.filter((one) => !nodeAt(one))]
  if (path !== undefined) return because('unforeseenInput', path)
  const { read, found, missing, writtenDirectories } = observed.trace
  return fileMismatchOf(plan, {
    ...observed,
    trace: {
      ...observed.trace,
      read: [...read, ...trace.read],
      found: [...found, ...trace.found],
      missing: [...missing, ...trace.missing, ...trace.absent],
      writtenDirectories: [...writtenDirectories, ...trace.writtenDirectories],
    },
  })
}

function fileMismatchOf(
  plan: PredictedInputs,
  { trace, outputs, isHermetic, used }: TracedCompile,
): UncachedReason | undefined {
  const { index, cwdNode, relocation, job, command } = plan
  const here = (path: string): string => fromRelocatedPath(path, relocation)
  const nodeAt = (path: string, passed?: FileNode[]): FileNode | undefined =>
    index.walk(cwdNode, here(path), passed)?.node
  const inJob = (node: FileNode): string => toRelocatedPath(node.path, relocation)
  const isInput = (path: string): boolean => {
    const directory = nodeAt(dirname(path))
    return directory === undefined || !outputs.has(`${inJob(directory)}/${basename(path)}`)
  }
  const unexpected = (path: string): UncachedReason => because('unforeseenInput', here(path))

  for (const path of trace.missing) {
    if (NO_INPUTS.has(path)) continue
    const node = nodeAt(path)
    // A compiler stops at a loop of links, which no job gets.
    if (index.failure === 'ELOOP') return unexpected(path)
    // A trailing slash means that no path below exists, which also holds if the name is a regular file.
    const exists = path.endsWith('/') ? node?.kind === 'dir' : node !== undefined
    if (exists && isInput(path)) return unexpected(path)
  }

  const listed = trace.listed.flatMap((path) => {
    const directory = nodeAt(path)
    return directory === undefined
      ? []
      : readdirOrEmptySync(directory.path).map((name) => `${path}/${name}`)
  })
  // The cache key covers all files of a named image.
  const mayUseImage = isHermetic && job.images.length > 0
  for (const paths of [trace.read, trace.found, listed])
    for (const path of paths) {
      if (NO_INPUTS.has(path)) continue
      const way: FileNode[] = []
      const node = nodeAt(path, way)
      // Skip directories: only lookups inside them matter, and the sandbox adds directories of its own.
      if (node === undefined ? paths === trace.found : node.kind === 'dir') continue
      const isInKey = (one: FileNode): boolean => one.kind === 'dir' || plan.placed.has(one)
      if (node !== undefined && isInKey(node) && way.every(isInKey)) used.add(node)
      else if (!mayUseImage && isInput(path)) return unexpected(path)
    }
  const source = nodeAt(command.source)
  if (source === undefined || !used.has(source)) return because('incompleteTrace', command.program)

  for (const path of trace.writtenDirectories) {
    const directory = nodeAt(path)
    if (directory === undefined || !job.outputDirectories.includes(inJob(directory) || '/'))
      return because('undeclaredDirectory', here(path))
  }
  return identityMismatchOf(plan, used)
}

/**
 * Checks that files with equal contents are deduplicated the same way locally and in a job. clang compares inodes; gcc
 * compares mtimes for `#pragma once` and `#import`. In a job, such files have separate inodes and equal mtimes.
 */
export function identityMismatchOf(
  plan: Identities,
  used: Iterable<FileNode>,
): UncachedReason | undefined {
  const groups = [...Map.groupBy(used, ({ digest }) => digest).values()]
  for (const files of groups.filter(({ length }) => length > 1)) {
    const countOf = (valueOf: (file: FileNode) => unknown): number =>
      new Set(files.map(valueOf)).size
    const isAlike = plan.toolchain.isClang
      ? countOf(({ device, inode }) => `${device} ${inode}`) === files.length &&
        haveOwnInodes(plan, files)
      : countOf(({ modifiedAtMs }) => Math.floor(modifiedAtMs / 1000)) === 1 ||
        !mayBeIncludedOnce(plan, files)
    if (!isAlike) return because('equalFiles', files[0]?.path, files[1]?.path)
  }
  return undefined
}

/** The action cache may hold results of sandboxes in which equal files shared an inode if they were empty, or beyond these sizes. */
const SEPARATE_BYTES_MAX = { file: 1024 * 1024, group: 64 * 1024 * 1024 }

/** A shared inode of empty files affects only dependency files. */
export function haveOwnInodes(
  { dependencyFile }: Pick<Identities, 'dependencyFile'>,
  files: readonly Pick<FileNode, 'size'>[],
): boolean {
  const size = files[0]?.size ?? 0
  if (size === 0) return dependencyFile === undefined
  return size <= SEPARATE_BYTES_MAX.file && size * files.length < SEPARATE_BYTES_MAX.group
}

const mayBeIncludedOnce = ({ inputs, index }: Identities, files: readonly FileNode[]): boolean =>
  inputs.marksOthersOnce || files.some((file) => directivesOf(index, file).mayBeOnce)
