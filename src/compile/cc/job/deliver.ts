/** Puts the result of a job where the local compiler would have put it, and turns a local compile into such a result. */
import { existsSync, lstatSync, readFileSync, realpathSync, rmSync } from 'node:fs'
import { basename, dirname, resolve } from 'node:path'
import type { Context } from '../../../client/invocation/context.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import { replaceFile } from '../../local/replace-file.ts'
import { parseTrace, type Trace } from '../../trace/trace.ts'
import type { TracedCompilerOutput } from '../../trace/tracer.ts'
import { latin1, mayHaveCurlyQuotes } from '../inputs/directives.ts'
import { directivesOf } from '../inputs/parsed-sources.ts'
import { rewriteDepfilePaths } from './dependency-file.ts'
import { differInColours, fitsOwnLocale, withOwnQuotes } from './message-style.ts'
import type { Delivery } from './plan.ts'
import {
  isInside,
  toRelocatedPath,
  CANONICAL_PROJECT_DIRECTORY,
  fromRelocatedPath,
} from './relocation.ts'
import type { Result } from '../../job/result.ts'

/** Matches colour escapes, including the erase-line sequence that gcc appends. */
// oxlint-disable-next-line no-control-regex
const COLOURS = /\u001B\[[\d;]*m(?:\u001B\[K)?/g

/** Files that a compiler reads, but does not quote in its messages. */
const BINARY = /\.gch(?:\/|$)|\.so[.\d]*$|^\/usr\/lib\/locale\//

/** Thrown when a job that ran under a checkout-independent path gave a result that depends on that path. */
export class PathDependentResultError extends Error {}

/** Thrown when a job's messages cannot be converted to the user's locale or colours. */
export class StyleDependentResultError extends Error {}

/** Writes a result's files and prints its output. Throws LocalOnly before printing, or one of the errors above before writing. */
export async function writeCompileOutputs(
  context: Context,
  plan: Delivery,
  shared: Result,
  trace: Pick<Trace, 'read' | 'removed'>,
): Promise<void> {
  const result = plan.relocation === undefined ? shared : moved(plan, shared, 'here')
  if (result === undefined) throw new PathDependentResultError()
  const { stdout, stderr, files } = result
  if (stderr.byteLength > 0 && !plan.toolchain.hasSameMessages)
    throw new LocalOnly(because('translatedMessages'))
  if (stderr.byteLength > 0 && plan.command.colour === 'recorded' && showsColour(context))
    throw new LocalOnly(because('recordedColours'))
  if (!suitsStyle(context, plan, shared, trace)) throw new StyleDependentResultError()
  const object = files.get(plan.object)
  if (object === undefined && plan.command.output !== 'none')
    throw new LocalOnly(because('noObject'))
  if (plan.times.entries().some(([node, atMs]) => node.modifiedAtMs !== atMs))
    throw new LocalOnly(because('changedDuringCompile'))
  const others = [...files].filter(([path]) => path !== plan.object)
  const removed = trace.removed
    .map((path) => resolve(plan.cwd, fromRelocatedPath(path, plan.relocation)))
    .filter((path) => !files.has(path) && existsSync(path))
  const foreign = [...others.map(([path]) => path), ...removed].find(
    (path) => !mayWrite(plan, path),
  )
  if (foreign !== undefined) throw new LocalOnly(because('undeclaredOutput', foreign))
  for (const path of removed) rmSync(path, { force: true })
  for (const [path, bytes] of others) replaceFile(context, path, bytes)
  // Write the object last, because make treats the compile as complete once the object exists.
  if (object !== undefined) replaceFile(context, plan.object, object)
  await printCompilerOutput(context, plan, { stdout, stderr: withOwnQuotes(plan.styles, stderr) })
}

function suitsStyle(
  context: Context,
  plan: Delivery,
  { stderr }: Result,
  trace: Pick<Trace, 'read'>,
): boolean {
  const { styles, addsColour, cwdNode, index, relocation, toolchain } = plan
  const hasColours = stderr.includes('\u001B') && (!addsColour || showsColour(context))
  const hasCurlyQuotes = (path: string): boolean => {
    const node = /^\/(?:dev|proc)\/(?!shm\/)/.test(path)
      ? undefined
      : index.walk(cwdNode, fromRelocatedPath(path, relocation))?.node
    return (
      node?.kind === 'file' && !BINARY.test(node.path) && directivesOf(index, node).hasCurlyQuotes
    )
  }
  // Before version 10, gcc aligns labels by their bytes.
  const mayReplaceQuotes = (): boolean =>
    toolchain.major >= 10 &&
    !wrapsMessages(plan) &&
    !trace.read.some(hasCurlyQuotes) &&
    !mayHaveCurlyQuotes(latin1([...plan.localWords, ...trace.read].join()))
  return !(hasColours && differInColours(styles)) && fitsOwnLocale(styles, stderr, mayReplaceQuotes)
}

const wrapsMessages = ({ command }: Delivery): boolean =>
  command.options.some((one) => /^-fmessage-length=0*[1-9]/.test(one))

export async function printCompilerOutput(
  context: Context,
  { addsColour }: Delivery,
  { stdout, stderr }: Pick<Result, 'stdout' | 'stderr'>,
): Promise<void> {
  if (stdout.byteLength > 0) await context.stdout.write(stdout)
  if (stderr.byteLength === 0) return
  const isStripped = addsColour && !showsColour(context)
  await context.stderr.write(isStripped ? replaced(stderr, COLOURS, '') : stderr)
}

/** Converts a successful local compile to a job result. Returns undefined if it cannot be replayed. */
export function packLocalCompileResult(
  plan: Delivery,
  { stdout, stderr, trace }: TracedCompilerOutput,
): Result | undefined {
  if (!plan.toolchain.hasSameMessages) return undefined
  // A hit could not tell the user's colours from those of a job.
  if (stderr.byteLength > 0 && differInColours(plan.styles)) return undefined
  const paths = plan.command.isPlain
    ? [plan.object, ...(plan.dependencyFile === undefined ? [] : [plan.dependencyFile])]
    : writtenFilesOf(plan, trace)
  if (!paths.every((path) => path === plan.object || mayWrite(plan, path))) return undefined
  const result = {
    stdout,
    stderr,
    trace: withoutOutputs(trace),
    files: new Map(paths.map((path) => [path, readFileSync(path)])),
  }
  return plan.relocation === undefined ? result : moved(plan, result, 'shared')
}

/** Removes the lines about files that a local compile wrote or replaced, which the trace of a job does not have. */
function withoutOutputs(trace: Buffer): Buffer {
  const lines = new Set(trace.toString('latin1').split('\n'))
  const kept = [...lines].filter((line) => !/^[ox]/.test(line) || !lines.has(`o${line.slice(1)}`))
  return Buffer.from(kept.join('\n'), 'latin1')
}

/** Returns the real paths of the files that a local compile has left. */
function writtenFilesOf({ cwd }: Delivery, trace: Buffer): string[] {
  return parseTrace(trace)
    .written.map((path) => (path.startsWith('/') ? path : `${cwd}/${path}`))
    .filter((path) => path !== '/dev/null' && existsSync(path))
    .map((path) => `${realpathSync.native(dirname(path))}/${basename(path)}`)
}

const showsColour = ({ stderr, env }: Context): boolean =>
  stderr.isTty && (env['TERM'] ?? 'dumb') !== 'dumb'

const replaced = (bytes: Buffer, from: string | RegExp, to: string): Buffer => {
  const pattern = typeof from === 'string' ? latin1(from) : from
  return Buffer.from(bytes.toString('latin1').replaceAll(pattern, latin1(to)), 'latin1')
}

/**
 * Rewrites a result's paths between this checkout and the fixed project directory that all checkouts share. Returns
 * undefined if the result would then differ from a real compile.
 */
function moved(plan: Delivery, result: Result, place: 'here' | 'shared'): Result | undefined {
  const { base = '', isAbsolute = false } = plan.relocation ?? {}
  const [from, to] =
    place === 'here' ? [CANONICAL_PROJECT_DIRECTORY, base] : [base, CANONICAL_PROJECT_DIRECTORY]
  const files = new Map<string, Buffer>()
  for (const [path, bytes] of result.files) {
    const target = isInside(path, from) ? to + path.slice(from.length) : path
    const isList = [path, target].includes(plan.dependencyFile ?? '')
    // gcc compresses the code for an accelerator, with its paths.
    if (plan.command.options.includes('-fopenmp') && bytes.includes('.gnu.offload_lto'))
      return undefined
    if (!bytes.includes(isList ? from.replaceAll(' ', '\\ ') : from)) files.set(target, bytes)
    else if (isList && isAbsolute) {
      const { isClang } = plan.toolchain
      const text = rewriteDepfilePaths(bytes.toString('latin1'), {
        from: latin1(from),
        to: latin1(to),
        isClang,
      })
      if (text === undefined) return undefined
      files.set(target, Buffer.from(text, 'latin1'))
    } else return undefined
  }
  // With -fmessage-length, paths in diagnostics cannot be rewritten, since their length affects line wrapping.
  const isWrapped = wrapsMessages(plan)
  if (result.stdout.includes(from) || ((isWrapped || !isAbsolute) && result.stderr.includes(from)))
    return undefined
  // Rewrite project paths in the file access trace, except reads whose absolute path must come from a source file.
  const movable = new RegExp(
    `(?<=^${isAbsolute ? '.' : '[^r]'})${RegExp.escape(latin1(from))}(?=/|$)`,
    'gm',
  )
  const trace = place === 'shared' ? replaced(result.trace, movable, to) : result.trace
  return { stdout: result.stdout, stderr: replaced(result.stderr, from, to), trace, files }
}

/** Returns whether `path` is a declared output of the command. File names from a worker are not trusted. */
function mayWrite(plan: Delivery, path: string): boolean {
  const { command, job, placed, relocation, cwd, dependencyFile } = plan
  if (path === dependencyFile) return true
  const there = toRelocatedPath(path, relocation)
  if (command.isPlain || path !== resolve(path) || !job.outputDirectories.includes(dirname(there)))
    return false
  if (lstatSync(path, { throwIfNoEntry: false })?.isFile() === false) return false
  const isNamedBy = (value: string): boolean => resolve(cwd, value) === path
  // The next job would get such a file as an input, and could not replace it.
  if (command.inputValues.some(isNamedBy)) return false
  if (command.values.some(isNamedBy)) return true
  const isInput = placed.values().some((one) => one.path === there)
  const stems = [command.object, command.source].map((one) => basename(one).replace(/\.[^.]*$/, ''))
  return !isInput && stems.some((stem) => basename(path).startsWith(`${stem}.`))
}
