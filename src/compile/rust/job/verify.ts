/** Compares the trace of a compile with this machine, and finds what the key lacks. */
import { basename, dirname, resolve } from 'node:path'
import type { Context } from '../../../client/invocation/context.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { FileNode } from '../../inputs/file-index.ts'
import type { Result } from '../../job/result.ts'
import { asksForSourcePaths, findPluginMismatch } from '../../plugins/verify.ts'
import { parseTrace, pluginTraceOf, type Trace } from '../../trace/trace.ts'
import { searchPathOf } from '../inputs/command.ts'
import { affectsCompiler, REPLACED } from '../inputs/variables.ts'
import { because, type UncachedReason } from '../../local/local-reason.ts'
import { stateOf, type ExtraInputs } from './extra-inputs.ts'
import { diagnosticsIn, variablesInDepInfo } from './outputs.ts'
import type { RustPlan } from './plan.ts'
import { isWithin } from './relocation.ts'
import { FAILED } from './script.ts'

const NO_INPUTS = /^\/dev\/(?:null|tty|u?random)$/

export interface Verdict {
  /** Why no result of this compile can be used, whatever the key covers. */
  readonly uncacheable: UncachedReason | undefined
  /** The inputs that the key must also cover, with the name of one for the user. */
  readonly lacking: (ExtraInputs & { readonly first: string }) | undefined
  readonly hasFailed: boolean
}

/** The paths in the result may be those of the job or of this machine. Throws LocalOnly. */
export function verify(
  plan: RustPlan,
  result: Result,
  { cwd, env }: Pick<Context, 'cwd' | 'env'>,
): Verdict {
  const { relocation, portable } = plan
  const own = parseTrace(result.trace)
  const macros = pluginTraceOf(own)
  const ofCrate = [...macros.variables, ...variablesInDepInfo(plan, result)]
  const hasFailed = own.untraceable.includes(FAILED)
  const uncacheable = findUntraceable(plan, { own, macros, ofCrate })
  if (uncacheable !== undefined) return { uncacheable, lacking: undefined, hasFailed }

  const variables = [...own.variables.filter(affectsCompiler), ...ofCrate].filter(
    (name) => env[name] !== plan.variables[name],
  )
  const paths = [
    ...findUncovered(plan, withoutSearches(plan, own)),
    ...findUncovered(plan, { ...macros, found: [] }),
  ]
  const tested = findUncovered(
    plan,
    { read: [], found: macros.found, missing: macros.absent },
    plan.inputs.names,
  )
  const allListed = macros.listed
    .filter((path) => !macros.missing.includes(path) || plan.inputs.find(relocation.toHere(path)))
    .map(relocation.toHere)
  const listed = allListed.filter((path) =>
    ['.', ...readdirOrEmptySync(resolve(cwd, path))].some(
      (name) => !isListedInJob(plan, `${path}/${name}`),
    ),
  )
  const isMoved = (path = ''): boolean => relocation.toJob(path) !== path
  // Nothing shows what the crate has computed from a path that it has read, so reading one is enough.
  const needsRealPaths =
    ofCrate.some((name) => isMoved(env[name])) ||
    mayReadSourcePaths(plan, own) ||
    [...macros.read, ...macros.found, ...macros.missing, ...macros.absent, ...macros.listed].some(
      (path) => isMoved(relocation.toHere(path)),
    ) ||
    (macros.absolutePaths.length > 0 && isMoved(cwd)) ||
    allListed.some((path) => relocation.roots.some(([root]) => isWithin(root, resolve(cwd, path))))
  const needsWidth = plan.omitsWidth && !hasFailed && diagnosticsIn(result.stderr) !== ''
  const [first = needsRealPaths ? cwd : undefined] = [
    ...variables,
    ...paths,
    ...tested,
    ...listed,
    ...(needsWidth ? ['--diagnostic-width'] : []),
  ]
  return {
    uncacheable,
    hasFailed,
    lacking:
      first === undefined
        ? undefined
        : {
            first,
            paths: paths.map(portable.toJob),
            tested: tested.map(portable.toJob),
            listed: listed.map(portable.toJob),
            variables,
            asked: [
              ...paths.map((path) => plan.stateOfFile(portable.toJob(path))),
              ...variables.map((name) => stateOf(name, env[name] ?? '')),
            ],
            needsRealPaths,
            needsWidth,
          },
  }
}

/** Whether a macro can ask rustc for the real path of a source that has moved. */
function mayReadSourcePaths({ relocation, inputs }: RustPlan, { read, loaded }: Trace): boolean {
  const { toHere, toJob } = relocation
  return (
    read.map(toHere).some((path) => path.endsWith('.rs') && toJob(path) !== path) &&
    loaded.some((path) => asksForSourcePaths(inputs.find(toHere(path))))
  )
}

function findUntraceable(
  plan: RustPlan,
  {
    own,
    macros,
    ofCrate,
  }: { readonly own: Trace; readonly macros: Trace; readonly ofCrate: readonly string[] },
): UncachedReason | undefined {
  const { command, relocation } = plan
  const [started] = [...macros.started, ...(command.links ? [] : own.started)]
  const program =
    started ?? own.programs.map(relocation.toHere).find((path) => !isCovered(plan, path))
  if (program !== undefined) return because('runsProgram', program)
  const call = own.untraceable.find((one) => one !== FAILED)
  if (call !== undefined) return because('untraceableCall', call)
  const loaded: FileNode[] = []
  for (const path of own.loaded.map(relocation.toHere)) {
    const node = plan.inputs.find(path)
    if (node === undefined || !plan.placed.has(node)) return because('unforeseenInput', path)
    loaded.push(node)
  }
  const mismatch = findPluginMismatch({
    loaded,
    trace: macros,
    placed: plan.placed,
    tracer: plan.tracer,
  })
  if (mismatch !== undefined) return mismatch
  const variable = ofCrate.find((name) => REPLACED.test(name))
  if (variable !== undefined) return because('readsJobVariable', variable)
  const [written] = [
    ...own.writtenDirectories.filter(
      (path) => !['/dev/', `${command.outDirectory}/`].includes(relocation.toHere(path)),
    ),
    ...macros.writtenDirectories,
    ...macros.removed,
  ]
  if (written !== undefined) return because('undeclaredDirectory', relocation.toHere(written))
  return own.read.some((path) => relocation.toHere(path) === command.source)
    ? undefined
    : because('incompleteTrace', command.program)
}

/**
 * Drops rustc's look at its outputs and at the crates in the search path, which change throughout a build. A crate that
 * it uses has a hash that the metadata of a direct dependency names.
 */
function withoutSearches({ command, relocation, inputs }: RustPlan, trace: Trace): Trace {
  const searched = new Set(
    [command.outDirectory, ...searchPathOf(command, 'crates')].flatMap((path) => [
      path,
      inputs.find(path)?.path,
    ]),
  )
  const isElsewhere = (path: string): boolean => !searched.has(dirname(relocation.toHere(path)))
  const isInput = (path: string): boolean =>
    !basename(path).startsWith(`lib${command.stem}.`) && (command.links || !path.endsWith('.rlib'))
  const isFile = (path: string): boolean =>
    !NO_INPUTS.test(path) && inputs.find(relocation.toHere(path))?.kind === 'file'
  return {
    ...trace,
    read: trace.read.filter((path) => isElsewhere(path) || isInput(path)),
    found: trace.found.filter((path) => isElsewhere(path) && isFile(path)),
    missing: trace.missing.filter(isElsewhere),
  }
}

/** Returns the paths that exist here though the compile missed them, and those that it used though the key lacks them. */
function findUncovered(
  plan: RustPlan,
  { read, found, missing }: Pick<Trace, 'read' | 'found' | 'missing'>,
  names?: ReadonlySet<FileNode>,
): string[] {
  const here = (paths: readonly string[]): string[] =>
    paths.filter((path) => !NO_INPUTS.test(path)).map(plan.relocation.toHere)
  return [
    ...here(missing).filter((path) => plan.inputs.find(path) !== undefined),
    ...here([...read, ...found]).filter((path) => !isCovered(plan, path, names)),
  ]
}

/** A directory needs no place in the key, since each use of a result checks that it exists. */
function isCovered(
  { inputs, placed }: RustPlan,
  path: string,
  names?: ReadonlySet<FileNode>,
): boolean {
  const way: FileNode[] = []
  const node = inputs.find(path, way)
  return (
    node !== undefined &&
    [node, ...way].every((one) => one.kind === 'dir' || placed.has(one) || names?.has(one))
  )
}

function isListedInJob(plan: RustPlan, path: string): boolean {
  const node = plan.inputs.find(path)
  const { names } = plan.inputs
  return (
    node !== undefined && (plan.placed.has(node) || names.has(node)) && isCovered(plan, path, names)
  )
}
