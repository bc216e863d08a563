/** Finds the compiled mesh-trace.c, and runs a compiler of this machine with it. */
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { messageOf } from '../../base/errors.ts'
import { compileProgram, findProgram } from '../../install/c-program.ts'
import { TRACER } from '../../install/tracers.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because } from '../local/local-reason.ts'
import { runCompiler, type CompilerOutput, type CompilerProcess } from '../local/run-compiler.ts'
import { tracerEnvironment } from './trace.ts'

export interface TracedCompilerOutput extends CompilerOutput {
  /** The tracer's log; empty if the compiler could not be traced. */
  readonly trace: Buffer
}

/** Returns the tracer's path. In a source checkout, compiles it into `cacheDirectory` if it is missing or damaged. Throws LocalOnly. */
export async function findTracer(cacheDirectory: string, tracer = TRACER): Promise<string> {
  try {
    mkdirSync(cacheDirectory, { recursive: true, mode: 0o700 })
    const path = await findProgram(tracer, cacheDirectory)
    if (!path.startsWith(join(cacheDirectory, '/'))) return path
    const digestOf = (): string => sha256(readFileSync(path))
    const known = ifAccessible(() => readFileSync(`${path}.sha256`, 'utf8'))
    if (known === digestOf()) return path
    if (known !== undefined) await compileProgram(tracer, cacheDirectory)
    ifAccessible(() => writeFileSync(`${path}.sha256`, digestOf()), 'ENOSPC', 'EDQUOT', 'EROFS')
    return path
  } catch (error) {
    throw new LocalOnly(because('tracerNotBuilt', tracer.name, messageOf(error)), { cause: error })
  }
}

/** Runs the compiler with the tracer preloaded. Throws LocalOnly. */
export async function runTraced(
  where: CompilerProcess,
  words: readonly string[],
  {
    tracer,
    source,
    onStderr,
  }: {
    readonly tracer: string
    readonly source: string
    /** Sees the diagnostics as they are printed, and can read the trace so far. */
    readonly onStderr?: (piece: Buffer, readTrace: () => Buffer) => void
  },
): Promise<TracedCompilerOutput | undefined> {
  using cleanup = new DisposableStack()
  let directory: string
  try {
    directory = mkdtempSync(resolve(where.cwd, where.env['TMPDIR'] || '/tmp', 'mesh-cc-'))
    cleanup.defer(() => rmSync(directory, { recursive: true, force: true }))
    writeFileSync(join(directory, 'log'), '')
    // Use a symlink, because LD_PRELOAD cannot contain spaces and the installation path may.
    symlinkSync(tracer, join(directory, TRACER.name))
  } catch (error) {
    throw new LocalOnly(because('noTemporaryDirectory'), { cause: error })
  }
  const env = {
    ...where.env,
    ...tracerEnvironment(words, source),
    TMPDIR: directory,
    MESH_TRACE: join(directory, 'log'),
    LD_PRELOAD: `${join(directory, TRACER.name)} ${where.env['LD_PRELOAD'] ?? ''}`,
  }
  const readTrace = (): Buffer => {
    const lines = ifAccessible(() => readFileSync(env.MESH_TRACE, 'latin1'))?.split('\n')
    return Buffer.from([...new Set(lines)].join('\n'), 'latin1')
  }
  const printed = await runCompiler(
    { ...where, env, onStderr: onStderr && ((piece) => onStderr(piece, readTrace)) },
    words,
  )
  return printed && { ...printed, trace: readTrace() }
}
