/** Says what has become of each package of a finished request. Pure. */
import { plural } from '../../../base/units.ts'
import { blockingOf, type Blocking } from '../../../scheduler/explain/blocking.ts'
import { logOf } from '../../../scheduler/explain/views.ts'
import {
  executingNodeOf,
  isSupportingDownload,
  type Request,
  type Step,
} from '../../../scheduler/state/model.ts'
import type { LeftOut, PackageOutcome } from '../../../wire/api/sets.ts'
import { sha256, type BlobRef } from '../../../wire/core/digest.ts'
import { isDownload, NIX_STORE_BUILDER } from '../../../wire/jobs/derivation.ts'
import {
  declaredPackageOf,
  isOfPartialPackage,
  splitPackageName,
  type PackageIdentity,
} from '../../../wire/jobs/package-identity.ts'

const MESSAGE_CHARS_MAX = 300
const KEY_CHARS = 12
const DEPENDENCY_CHARS_MAX = 180

/** A package in one run, as the history stores it. */
export interface Build extends PackageIdentity {
  readonly outcome: PackageOutcome
  /** Equal for two successes that have the same inputs. */
  readonly key?: string | undefined
  readonly cached?: true | undefined
  readonly isIncomplete?: true | undefined
  readonly atWall?: number | undefined
  readonly durationMs?: number | undefined
  readonly worker?: string | undefined
  readonly peerId?: string | undefined
  readonly job?: string | undefined
  readonly attempt?: string | undefined
  readonly log?: BlobRef | undefined
  readonly failure?: { readonly code: string; readonly message: string } | undefined
  readonly blocks?: number | undefined
  readonly blockedBy?: string | undefined
}

export interface RequestPackage {
  readonly build: Build
  /** Absent for the targets that were left out. */
  readonly step?: Step
  readonly logTail?: string | undefined
  /** Set for a dependency that the mesh builds only when it lacks it. It counts only as far as it fails or is fixed. */
  readonly isIncidental: boolean
  /** Set if the request lacks some of its derivations, so that a success does not end an earlier failure. */
  readonly isPartial: boolean
}

const isOfNix = ({ derivation }: Step): boolean => derivation.builder === NIX_STORE_BUILDER

const isDependency = (step: Step): boolean =>
  !step.isWanted && (isOfNix(step) || isSupportingDownload(step))

/** The codes MESH04xx blame the derivation. A fixed-output builder downloads, so only a wrong hash is its own fault. */
function isOwnFailure(step: Step): boolean {
  const { code = '' } = step.failure ?? {}
  return isOfNix(step) && step.derivation.network ? code === 'MESH0407' : code.startsWith('MESH04')
}

/** A closure may have several versions of a dependency, and one of them as a target, so its name keeps the version. */
function identityOf(step: Step): PackageIdentity {
  const { name } = step.derivation
  if (isDependency(step)) return { name: `${name.slice(0, DEPENDENCY_CHARS_MAX)} (dependency)` }
  return declaredPackageOf(step.derivation) ?? (isOfNix(step) ? splitPackageName(name) : { name })
}

/** The store paths of a job of Nix or Guix. */
export const outputPathsOf = ({ derivation: { outputs, env } }: Step): string[] =>
  outputs.flatMap((name) => env[name] ?? [])

/** Whether the step only collects store paths that the mesh has. */
export const isCollected = (step: Step): boolean =>
  step.phase === 'done' && isOfNix(step) && isDownload(step.derivation)

function successOf(step: Step, nameOf: (peerId: string) => string | undefined): Partial<Build> {
  const key = (isOfNix(step) ? sha256(outputPathsOf(step).toSorted().join()) : step.key)?.slice(
    0,
    KEY_CHARS,
  )
  if (isCollected(step)) return { key, cached: true }
  if (!step.cached) return { key, ...attemptOf(step) }
  const { by } = step.builtBy[0] ?? {}
  const { cachedAtWall: atWall, cachedMs: durationMs, log } = step
  const worker = by === undefined ? undefined : nameOf(by)
  return { key, cached: true, atWall, durationMs, worker, peerId: by, log }
}

function attemptOf(step: Step): Partial<Build> {
  const attempts = step.job?.attempts ?? []
  const attempt = attempts.findLast(({ state }) => state === step.phase) ?? attempts.at(-1)
  if (attempt === undefined) return { job: step.id, log: step.log }
  const { name: worker, peerId } = executingNodeOf(attempt)
  const { id, startedAtWall, endedAtWall: atWall = startedAtWall, usage } = attempt
  const durationMs = usage?.wallMs ?? Math.max(0, atWall - startedAtWall)
  return {
    job: step.id,
    attempt: id,
    worker,
    peerId,
    atWall,
    durationMs,
    log: logOf(step, attempt),
  }
}

function buildOf(
  step: Step,
  { counts, causes }: Blocking,
  nameOf: (peerId: string) => string | undefined,
): Build {
  const identity = identityOf(step)
  if (step.phase === 'done')
    return {
      ...(step.isIncomplete ? { name: identity.name, isIncomplete: true } : identity),
      outcome: 'succeeded',
      ...successOf(step, nameOf),
    }
  if (step.failure !== undefined) {
    const { code, message } = step.failure
    return {
      ...identity,
      outcome: isOwnFailure(step) ? 'failed' : 'unknown',
      ...attemptOf(step),
      failure: { code, message: message.slice(0, MESSAGE_CHARS_MAX).toWellFormed() },
      blocks: counts.get(step),
    }
  }
  const cause = causes.get(step)
  return cause !== undefined && isOwnFailure(cause)
    ? { ...identity, outcome: 'blocked', blockedBy: identityOf(cause).name }
    : { ...identity, outcome: 'unknown' }
}

const SEVERITY: Readonly<Record<PackageOutcome, number>> = {
  succeeded: 0,
  unknown: 2,
  blocked: 3,
  failed: 4,
}

const severityOf = ({ outcome, isIncomplete }: Build): number =>
  isIncomplete ? 1 : SEVERITY[outcome]

/** Returns one entry for each name: the first one with the worst outcome. `nameOf` returns the name of a node. */
export function packagesOf(
  request: Request,
  nameOf: (peerId: string) => string | undefined,
): RequestPackage[] {
  const blocking = blockingOf(request)
  const found = new Map<string, RequestPackage>()
  for (const step of request.steps.loaded()) {
    const build = buildOf(step, blocking, nameOf)
    const other = found.get(build.name)
    if (other === undefined || severityOf(build) > severityOf(other.build))
      found.set(build.name, {
        build,
        step,
        logTail: step.failure?.logTail,
        isIncidental: isDependency(step),
        isPartial: isOfPartialPackage(step.derivation),
      })
  }
  return [...found.values()]
}

/** Stands for all targets that could not be submitted, so that no report calls such a request sound. */
export const leftOutPackageOf = ({ count, text }: LeftOut): RequestPackage => ({
  build: {
    name: '(targets left out)',
    outcome: 'unknown',
    failure: { code: 'MESH0213', message: `${plural(count, 'target')} could not be submitted` },
  },
  logTail: text,
  isIncidental: false,
  isPartial: false,
})
