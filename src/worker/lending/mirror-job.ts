/** Runs a mirror's lease: gets the store objects of a Nix or Guix build, and then serves that build's compiles. */
import type { LocalFileCopier } from '../../store/fetcher.ts'
import type { FileWithPath } from '../../store/trees/tree-walk.ts'
import type { Action } from '../../wire/jobs/action.ts'
import { NIX_STORE_BUILDER } from '../../wire/jobs/derivation.ts'
import { MIRROR_BYTES_MAX } from '../../wire/work/moved-compiles.ts'
import type { Lease } from '../../wire/work/work-messages.ts'
import type { Attempt } from '../attempt/attempt.ts'
import { materializeInputs } from '../attempt/inputs.ts'
import type { JobContext } from '../attempt/job-kinds.ts'
import { actionWithNixPaths, parseNixAction } from '../attempt/nix-build.ts'
import { diskLimitOf, type BuildDiskSpace } from '../executor/limit-failure.ts'
import type { MaterializedTrees } from '../inputs/materialized.ts'
import type { RunnableSystem } from '../probe/systems.ts'
import type { Lending } from './lending.ts'

interface MirrorJobDeps extends Pick<JobContext, 'store' | 'closures' | 'fetchInputs'> {
  readonly lending: Lending
  readonly copyFromHost?: LocalFileCopier | undefined
  readonly trees: MaterializedTrees
  readonly systems?: readonly RunnableSystem[]
  readonly space?: () => BuildDiskSpace
  readonly admitBuild?: (diskBytes: number) => Promise<Disposable>
  /** The CPUs that the worker can spare for this mirror now. */
  readonly cpus: () => number
}

/** Store objects never change, so they need no check. All other files come from the build's own worker. */
export async function runMirror(
  deps: MirrorJobDeps,
  attempt: Attempt,
  { action, terms }: { readonly action: Action; readonly terms: NonNullable<Lease['mirror']> },
): Promise<void> {
  const { trees, systems = [], cpus } = deps
  const { id, directory, lease, signal } = attempt
  if (action.argv[0] === NIX_STORE_BUILDER) await deps.fetchInputs()
  const build = await parseNixAction(deps.closures, action)
  using _ = await deps.admitBuild?.(0)
  using laid =
    build &&
    (await materializeInputs(
      { trees, systems },
      actionWithNixPaths(action, build),
      lease.host ?? action.system,
    ))
  attempt.enter('building')
  const options = {
    attempt: id,
    directory,
    inputs: laid?.inputs.filter(({ source }) => source.kind !== 'symlink') ?? [],
    store: build?.kind === 'build' ? { directory: build.nixStore, files: {} } : undefined,
    bytesMax: Math.min(MIRROR_BYTES_MAX, diskLimitOf(0, deps.space?.()) ?? Infinity),
    readLocal: async (file: FileWithPath) => {
      await deps.copyFromHost?.([file], signal)
      return await deps.store.open(file.ref.digest, { isVerified: true })
    },
  }
  await deps.lending.mirror(terms, options, { cpus, signal })
}
