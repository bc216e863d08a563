/**
 * The rule of docs/compile-path.md: whatever goes wrong in mesh, the compile runs on this machine, and one line says why. The only
 * exceptions are a person's cancel and MESH_CC_FALLBACK=0. build/watchdog.ts and mesh-client.c turn hangs into errors.
 */
import { statSync } from 'node:fs'
import { resolve } from 'node:path'
import type { FallbackReason } from '../../wire/jobs/fallbacks.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import type { Context, Output } from '../../client/invocation/context.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { isMeshWideError } from '../build/build.ts'
import { CancelledByUser } from '../build/cancellation.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because, type CachedReason, type LocalReason } from '../local/local-reason.ts'
import type { CompileSettings } from '../local/settings.ts'

/** Smaller sources are assumed to be configure probes, some of which treat any output as a failure. */
const TRIAL_BYTES_MAX = 1024

interface Compile {
  readonly context: Context
  readonly settings: Pick<CompileSettings, 'hasFallback'>
  readonly source: string
}

/** Returns the reason for compiling locally after `error`, or rethrows the error if the compile must fail. */
export async function allowFallback(compile: Compile, error: unknown): Promise<LocalReason> {
  const { context, settings, source } = compile
  // Nothing went wrong: the compile is of a kind that always stays here.
  if (error instanceof LocalOnly) return error.reason
  if (!settings.hasFallback || error instanceof CancelledByUser) throw error
  const reason = faultReason(error)
  const isShared = isMeshWideError(error) || hasCode(error, 'MESH0406')
  if (mayWarn(context, source) && (!isShared || context.isDue?.(reason.text) !== false))
    await context.stderr.write(`mesh cc: compiled here: ${reason.text}\n`)
  return reason
}

/** Classifies the error that made a compile run locally. Returns undefined if the mesh is not the cause. */
export function fallbackReasonOf(error: unknown): FallbackReason | undefined {
  if (!(error instanceof MeshError)) return undefined
  if (hasCode(error, 'MESH0301')) return 'unmatched'
  if (hasCode(error, 'MESH0302')) return 'unavailable'
  if (hasCode(error, 'MESH0123', 'MESH0303', 'MESH0603', 'MESH0605')) return 'refused'
  if (hasCode(error, 'MESH0406')) return 'compiler'
  return isMeshWideError(error) ? 'unreachable' : 'other'
}

/** Guesses the source of a command that could not be parsed. */
export const sourceAmong = (words: readonly string[]): string =>
  words.findLast((word) => /\.(?:c|cc|cpp|cxx|rs)$/.test(word)) ?? '/dev/null'

export function mayWarn(
  { cwd, stderr }: { readonly cwd: string; readonly stderr: Pick<Output, 'isTty'> },
  source: string,
): boolean {
  if (stderr.isTty || source.endsWith('.rs')) return true
  return (ifAccessible(() => statSync(resolve(cwd, source)))?.size ?? 0) >= TRIAL_BYTES_MAX
}

export function faultReason(error: unknown): CachedReason {
  const [line = ''] = messageOf(error).split('\n')
  const [hint] = error instanceof MeshError ? error.hints : []
  return because('meshFault', hint === undefined ? line : `${line} (${hint})`)
}
