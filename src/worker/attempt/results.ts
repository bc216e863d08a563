/** Stores the outputs of an attempt and signs its result. */
import { lstatSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { quoteIfInvisible } from '../../base/odd-characters.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { BUILD_ROOT, type Action } from '../../wire/jobs/action.ts'
import { sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { lendersField, signResult, type SignedResult, type Usage } from '../../wire/jobs/result.ts'
import type { Signer } from '../../wire/core/signature.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Lease } from '../../wire/work/work-messages.ts'
import { failedOutcome, type FailedOutcome } from './outcomes.ts'

/** Maximum number of file names listed in the error for a missing output. */
const NAMES_TOLD_MAX = 20
/** Error codes that blame an output file and not the store. */
const REFUSALS: readonly string[] = ['MESH0207', 'MESH0210', 'MESH0211']

export type Outputs = Readonly<Record<string, Entry>>

/** Stores the outputs from the attempt's `directory`. Returns a failure if one is missing or invalid. */
export async function storeOutputs(
  store: BlobStore,
  action: Action,
  directory: string,
): Promise<{ readonly kind: 'stored'; readonly outputs: Outputs } | FailedOutcome> {
  const outputs: Record<string, Entry> = {}
  const out = join(directory, 'out')
  for (const [name] of action.outputs) {
    if (lstatSync(`${out}/${name}`, { throwIfNoEntry: false }) === undefined) {
      const made = readdirSync(out)
      const others =
        made.length === 0
          ? 'it created no output'
          : `it created: ${made.slice(0, NAMES_TOLD_MAX).map(quoteIfInvisible).join(', ')}`
      return failedOutcome(
        'MESH0403',
        `the builder ended with 0 but did not create $${name}; ${others}`,
        1,
      )
    }
    try {
      outputs[name] = await store.putTree(join(out, name), { move: true })
    } catch (error) {
      return refusedOutput(error, name, directory)
    }
  }
  return { kind: 'stored', outputs }
}

/** Returns the failure for an output that a tree cannot represent. Rethrows any other error of the store. */
export function refusedOutput(error: unknown, name: string, directory: string): FailedOutcome {
  if (!(error instanceof MeshError) || !REFUSALS.includes(error.code)) throw error
  const message = error.message.replaceAll(directory, BUILD_ROOT)
  return failedOutcome('MESH0408', `output ${name}: ${message}`, 1)
}

export function signedResult(
  { clock, signer }: { readonly clock: Clock; readonly signer: Signer },
  lease: Lease,
  of: {
    readonly action: Action
    readonly outputs: Outputs
    readonly log: BlobRef
    readonly usage: Usage
    readonly node: string
    readonly hostFiles: Digest | undefined
    /** The workers whose compiles the build has used. */
    readonly lenders?: readonly { readonly peerId: string }[] | undefined
  },
): SignedResult {
  const { action, outputs, log, usage, node, hostFiles, lenders = [] } = of
  return signResult(
    {
      v: 1,
      action: sha256(lease.action),
      jobKey: lease.jobKey,
      attempt: lease.attempt,
      exitCode: 0,
      outputs,
      log,
      usage,
      userland: lease.userland,
      hostFiles: lease.wantsHostFiles === true ? hostFiles : undefined,
      builder: {
        peerId: signer.peerId,
        name: node,
        // The system that ran the build. In a cross build it differs from the target system.
        system: lease.host ?? action.system,
        isolation: lease.isolation,
      },
      endedAtWallMs: clock.wallMs(),
      ...lendersField(lenders.map(({ peerId }) => peerId)),
    },
    signer,
  )
}
