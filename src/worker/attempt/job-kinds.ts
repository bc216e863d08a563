/** Decides how a worker produces the outputs of each kind of job: sources, commands, and objects of Nix and Guix. */
import type { Clock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { Action } from '../../wire/jobs/action.ts'
import { isCompile } from '../../wire/jobs/compile-action.ts'
import type { Usage } from '../../wire/jobs/result.ts'
import type { AttemptOutcome } from '../../wire/work/work-messages.ts'
import type { Attempt } from './attempt.ts'
import { failedOutcome, invalidActionFailure } from './outcomes.ts'
import type { ClosureCache } from './closure-cache.ts'
import { storeOutputs, type Outputs } from './results.ts'
import { obtainSource, type SourceDownloadResult } from './source.ts'
import {
  parseNixAction,
  actionWithNixPaths,
  nixBuilderCommand,
  type NixBuild,
} from './nix-build.ts'
import { hasBuiltinBuilder } from '../../nix/derivations/download.ts'
import { isRefusal } from '../../nix/derivations/refusals.ts'
import { impureSettingsFor } from './impure-settings.ts'
import { runBuiltinDownload } from './nix-builtin-download.ts'
import { fetchNixObjects } from './nix-substitution.ts'
import { storeNixOutputs } from './nix-outputs.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { BuildSpec } from '../executor/executor.ts'
import { CREDENTIALS_DIRECTORY, CPU_COUNT_FILE } from '../executor/executor-protocol.ts'
import { INPUTS_MOUNTED_ENV_VAR } from '../../wire/jobs/remote-action.ts'

export interface JobContext {
  readonly clock: Clock
  readonly store: BlobStore
  readonly closures: ClosureCache
  readonly node: {
    readonly name: string
    readonly mirrors: readonly string[]
    readonly features?: readonly string[]
    readonly proxies?: Readonly<Record<string, string>>
    readonly downloadVariables?: Readonly<Record<string, string>>
  }
  fetchInputs(): Promise<void>
  /** Downloads a blob that is no input from other nodes. Throws MESH0501. */
  readonly fetchBlob: (ref: BlobRef) => Promise<unknown>
  /** For a job without a builder. `runBuilder` fetches them itself. */
  readonly fetchCredentials: () => Promise<BuildSpec['credentials']>
  runBuilder(builder: JobKindBuilder): Promise<AttemptEnd>
}

/** The parts of a build that depend on the kind of its job. */
export interface JobKindBuilder {
  /** The action with its inputs at the paths that the builder sees. */
  readonly action: Action
  command(
    sandbox: Pick<BuildSpec, 'overlay' | 'credentials'> & { readonly jobs: number },
  ): Pick<BuildSpec, 'argv' | 'env' | 'cwd' | 'store' | 'isInMemory' | 'mayRunMake'>
  storeOutputs(): ReturnType<typeof storeOutputs>
}

/** The end of an attempt, before its result is signed. */
export type AttemptEnd =
  | { readonly kind: 'stored'; readonly outputs: Outputs; readonly usage: Usage }
  | { readonly kind: 'ended'; readonly outcome: AttemptOutcome; readonly usage: Usage | null }

export const attemptEndWithoutOutputs = (
  outcome: AttemptOutcome,
  usage: Usage | null = null,
): AttemptEnd => ({ kind: 'ended', outcome, usage })

const endOfDownload = (end: SourceDownloadResult): AttemptEnd =>
  end.kind === 'stored' ? end : attemptEndWithoutOutputs(end)

export async function produceOutputs(
  context: JobContext,
  attempt: Attempt,
  action: Action,
): Promise<AttemptEnd> {
  if (attempt.lease.urls.length > 0 || action.fetch !== undefined) {
    attempt.enter('fetching')
    return endOfDownload(await obtainSource(context, attempt, action, context.node.mirrors))
  }
  const refusal = invalidActionFailure(action)
  if (refusal !== undefined) return attemptEndWithoutOutputs(refusal)
  await context.fetchInputs()
  const build = await parseNixAction(context.closures, action).catch(endOfMistake)
  if (build === undefined) return context.runBuilder(commandBuilder(context, attempt, action))
  if (build.kind === 'fetch')
    return endOfDownload(await fetchNixObjects(context, attempt, action, build))
  if (build.kind !== 'build') return build
  return buildNixObjects(context, attempt, action, build).catch(endOfMistake)
}

/** Fails the job for an error in its derivation or its inputs, which every worker would meet. Throws any other error. */
function endOfMistake(error: unknown): AttemptEnd {
  const isMistake =
    isRefusal(error) || hasCode(error, 'MESH0002', 'MESH0206', 'MESH0210', 'MESH0405')
  if (!isMistake) throw error
  return attemptEndWithoutOutputs(failedOutcome('MESH0406', messageOf(error), 127))
}

async function buildNixObjects(
  context: JobContext,
  attempt: Attempt,
  action: Action,
  build: NixBuild,
): Promise<AttemptEnd> {
  if (hasBuiltinBuilder(build.derivation))
    return endOfDownload(await runBuiltinDownload(context, attempt, build))
  const impure = await impureSettingsFor(build.derivation, context.node, attempt.directory)
  return context.runBuilder({
    action: actionWithNixPaths(action, build),
    command: ({ jobs, credentials }) =>
      nixBuilderCommand(build, jobs, { features: context.node.features, impure, credentials }),
    storeOutputs: () => storeNixOutputs(context.store, build, attempt),
  })
}

function commandBuilder(
  { store, node }: JobContext,
  { lease, directory }: Attempt,
  action: Action,
): JobKindBuilder {
  return {
    action,
    command: ({ jobs, overlay, credentials }) => ({
      argv: action.argv,
      env: {
        ...(action.network ? node.proxies : {}),
        ...action.env,
        MESH_JOBS: String(jobs),
        MESH_JOBS_FILE: CPU_COUNT_FILE,
        MESH_JOB: lease.job,
        MESH_NODE: node.name,
        MESH_SYSTEM: action.system,
        ...(lease.traceparent === undefined ? {} : { TRACEPARENT: lease.traceparent }),
        ...(overlay === undefined ? {} : { [INPUTS_MOUNTED_ENV_VAR]: '1' }),
        ...(credentials === undefined ? {} : { CREDENTIALS_DIRECTORY }),
      },
      cwd: action.cwd,
      ...(isCompile(action) ? { isInMemory: true, mayRunMake: false } : {}),
    }),
    storeOutputs: () => storeOutputs(store, action, directory),
  }
}
