/** Finds the builds behind the store paths that a request of Nix or Guix has only collected. */
import { hashPartOfPath } from '../../../nix/encoding/store-path.ts'
import { isSubmitter, type Submitter } from '../../trust/denied.ts'
import type { PathDecisionTable } from '../paths/decision-table.ts'
import type { NixPathIndex } from '../paths/path-index.ts'
import { isCollected, outputPathsOf, type Build, type RequestPackage } from './request-packages.ts'

interface Deps {
  readonly decisions: Pick<PathDecisionTable, 'load'>
  readonly index: Pick<NixPathIndex, 'find'>
  readonly openLogs: () => boolean
}

/** A build has its log only if `by` may read that. */
export async function withOrigins(
  { decisions, index, openLogs }: Deps,
  packages: readonly RequestPackage[],
  by: Submitter,
): Promise<Build[]> {
  const hashes = packages.map(({ step }) =>
    step && isCollected(step) ? hashPartOfPath(outputPathsOf(step)[0] ?? '') : undefined,
  )
  const lookup = await decisions.load(hashes.flatMap((hash) => hash ?? []))
  const decided = hashes.map((hash) => (hash === undefined ? undefined : lookup(hash)))
  const derivers = decided.map((one) => one?.deriver?.split('-', 1)[0])
  const { objects } = await index.find(
    { hashes: derivers.flatMap((hash) => hash ?? []) },
    (submitter) => openLogs() || isSubmitter(submitter, by),
  )
  const logs = new Map(objects.map(({ path, closure }) => [hashPartOfPath(path), closure]))
  return packages.map(({ build }, at) => {
    const { origin, built } = decided[at] ?? {}
    if (origin?.kind !== 'built') return build
    const { job, worker, atWall } = origin
    return { ...build, job, worker, atWall, peerId: built?.by, log: logs.get(derivers[at] ?? '') }
  })
}
