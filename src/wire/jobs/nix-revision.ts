/** The revision of Nix and Guix jobs. Its variable and its feature are part of their cache keys. Pure. */
import { DRV_INPUT_NAME, NIX_STORE_BUILDER, type Derivation } from './derivation.ts'

/**
 * Tells current Nix and Guix jobs from the stored ones of 0.5 and earlier, whose outputs may differ from the daemons':
 * their clients guessed the references of sources, and their workers linked equal files.
 */
export const NIX_REVISION_ENV = { mesh_store_revision: '2' } as const
export const NIX_REVISION_FEATURE = 'store-builds-2'

type NixJob = Pick<Derivation, 'builder' | 'env'>

export const isCurrentNixJob = ({ builder, env }: NixJob): boolean =>
  builder === NIX_STORE_BUILDER && env['mesh_store_revision'] !== undefined

/** Whether a client or node of 0.5 or earlier has planned this build. Its result is neither a cache hit nor served. */
export const isOutdatedNixBuild = (job: NixJob & { readonly inputs: object }): boolean =>
  job.builder === NIX_STORE_BUILDER && DRV_INPUT_NAME in job.inputs && !isCurrentNixJob(job)
