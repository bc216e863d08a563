/**
 * The part of the rule in path-agreement.ts that judges a content which the mesh does not have yet (ADR 20). It believes
 * a worker, an upstream's key and a hash. It takes a member's word only for the path, and only if the member has that
 * right. This module is pure, and asks its caller for the evidence that it lacks.
 */
import type { PathRefusal } from '../wire/jobs/nix-object-messages.ts'
import type { Member, OfferingJob, PathOrigin, Supplier } from '../wire/jobs/path-decisions.ts'
import type { NixObject } from './closure.ts'
import { isAddressed } from './content-address.ts'
import type { NarHashAndSize } from './nar.ts'

export interface JobInputs {
  /** Whether each input had the mesh's content, or one that its path proves. */
  readonly areGenuine: boolean
  /** Why they are not, if that is known. */
  readonly doubt?: string | undefined
  /** The inputs that are not just references of others. */
  readonly paths: readonly string[]
}

/** What the coordinator has computed from an object's files. */
export interface Measurement {
  readonly nar: NarHashAndSize
  /** A claimed reference whose hash part is not in the files. */
  readonly absentReference?: string | undefined
  /** Whether any algorithm leads from the files to the path. Only a measurement with `allHashes` has it. */
  readonly isAddressed?: boolean | undefined
}

/** Each method returns undefined for what the caller has not looked up yet. */
export interface Evidence {
  jobInputs(): JobInputs | undefined
  /** Returns the keys of the coordinator's upstreams that have signed this very content. */
  signersOf(object: NixObject): readonly string[] | undefined
  /** Returns a refusal if the files cannot be read. */
  measurementOf(object: NixObject): Measurement | PathRefusal | undefined
}

export type MissingEvidence =
  | { readonly need: 'jobInputs' }
  | { readonly need: 'signers' | 'hash' | 'allHashes'; readonly object: NixObject }

export interface Claim {
  readonly object: NixObject
  readonly by: Member
  readonly atWall: number
  /** Set if the object is an output of this job. */
  readonly job?: OfferingJob | undefined
  /** Whether the member says that the path is a hash of the content. */
  readonly claimsAddress?: boolean | undefined
}

export type Judgement = PathOrigin | PathRefusal | MissingEvidence

export function judgeClaim(claim: Claim, evidence: Evidence): Judgement {
  const { object, by, atWall, job } = claim
  if (job === undefined) return judgeExisting(claim, evidence, { isHashed: false })
  const inputs = evidence.jobInputs()
  if (inputs === undefined) return { need: 'jobInputs' }
  // A worker hashes what it builds or downloads, but it copies the claims about an output that is among its inputs.
  const isHashed = inputs.areGenuine
  if (job.kind === 'download') return judgeExisting(claim, evidence, { isHashed })
  // Any builder may make a fixed output, so its references are the member's choice.
  const isOpenToChoice = job.kind === 'fixed' && object.references.length > 0
  const isProven = (job.isProven && isHashed && !isOpenToChoice) || isAddressed(object)
  if (!isProven && !by.maySupply)
    return isOpenToChoice
      ? refusal(
          'MESH0603',
          object,
          `is a fixed output with references, which ${by.user} may not supply`,
        )
      : refusal(
          'MESH0501',
          object,
          `has no proof: ${inputs.doubt ?? 'an input has changed or is lost'}`,
        )
  const measured = isHashed ? undefined : measure(object, evidence, 'hash')
  if (measured !== undefined && !('nar' in measured)) return measured
  const { id, worker } = job
  return { kind: 'built', atWall, job: id, worker, ...(!isProven && { supplier: supplierIn(by) }) }
}

function judgeExisting(
  { object, by, atWall, claimsAddress = false }: Claim,
  evidence: Evidence,
  { isHashed }: { readonly isHashed: boolean },
): Judgement {
  const isPlainlyAddressed = isAddressed(object)
  const keys = isPlainlyAddressed ? [] : evidence.signersOf(object)
  if (keys === undefined) return { need: 'signers', object }
  const isVouched = isPlainlyAddressed || keys.length > 0
  // Trying each algorithm is slow, so it needs a reason.
  const triesAll =
    !isVouched && (claimsAddress || (!by.maySupply && object.references.length === 0))
  const unsupplied = refusal(
    'MESH0603',
    object,
    `is no source, no upstream of the root has signed it, and ${by.user} may not supply store paths`,
  )
  if (!isVouched && !triesAll && !by.maySupply) return unsupplied
  const measured =
    isHashed && !triesAll ? object : measure(object, evidence, triesAll ? 'allHashes' : 'hash')
  if (!('nar' in measured)) return measured
  const { isAddressed: isFound, absentReference }: Measurement = measured
  if (isPlainlyAddressed || isFound === true) return { kind: 'addressed', atWall }
  if (keys.length > 0) return { kind: 'signed', atWall, keys }
  if (claimsAddress) return refusal('MESH0214', object, 'is not the path of its content')
  if (!by.maySupply) return unsupplied
  if (absentReference !== undefined)
    return refusal('MESH0214', object, `does not refer to ${absentReference}`)
  return { kind: 'supplied', atWall, supplier: supplierIn(by) }
}

/** Returns a measurement only if it confirms the claimed hash. */
function measure(
  object: NixObject,
  evidence: Evidence,
  need: 'hash' | 'allHashes',
): Measurement | PathRefusal | MissingEvidence {
  const measured = evidence.measurementOf(object)
  if (measured === undefined) return { need, object }
  if (!('nar' in measured)) return measured
  const [claimed, found] = [object.nar, measured.nar]
  if (found.sizeBytes > claimed.sizeBytes)
    return refusal(
      'MESH0214',
      object,
      `has more than the ${claimed.sizeBytes} bytes that are claimed`,
    )
  if (found.sha256 !== claimed.sha256 || found.sizeBytes !== claimed.sizeBytes)
    return refusal(
      'MESH0214',
      object,
      `has the NAR hash ${found.sha256} and ${found.sizeBytes} bytes, but ${claimed.sha256} and ${claimed.sizeBytes} are claimed`,
    )
  return need === 'allHashes' && measured.isAddressed === undefined ? { need, object } : measured
}

const supplierIn = ({ user, holder }: Member): Supplier => ({ user, ...(holder && { holder }) })

export const refusal = (
  code: PathRefusal['code'],
  { path }: Pick<NixObject, 'path'>,
  predicate: string,
): PathRefusal => ({ path, code, message: `${path} ${predicate}` })
