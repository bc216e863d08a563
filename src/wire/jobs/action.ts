/**
 * An action is a resolved derivation in a specific environment: exactly what a worker runs. Its digest is the action
 * cache key.
 *
 * Paths are as a hermetic build sees them. A worker without a sandbox maps `/build` to its own directory, and its
 * results are keyed as non-hermetic.
 */
import * as z from 'zod'
import { decodeCanonical, encodePooled, encodeCbor, encodeObject } from '../codec/cbor.ts'
import { DigestBytes, digestBytes, EMPTY_DIGEST, sha256, type Digest } from '../core/digest.ts'
import {
  ARGS_MAX,
  ARG_BYTES_MAX,
  INPUTS_MAX,
  NIX_OUTPUTS_MAX,
  imageFor,
  LAYERS_MAX,
  variantFor,
  type ExecutionPlatform,
  type ResolvedDerivation,
} from './derivation.ts'
import { withoutGuardVariables } from './field-guards.ts'
import { OutputName, System, text, VariableName } from '../core/names.ts'
import { blobOf, compareNames, EntryWire, type Entry } from '../core/tree.ts'
import { dependsOnSandbox, SANDBOX_REVISIONS, type SandboxRevision } from './sandbox-revision.ts'
import { Extensions } from '../core/extensions.ts'
import { parseJobExtensions } from './job-extensions.ts'

export const BUILD_ROOT = '/build'
export const BUILD_PATH = '/usr/bin:/bin'
const WORK_DIRECTORY = '/build/work'

/** Canonical absolute path: no empty, `.` or `..` segment. */
const AbsolutePath = text(4096).refine(
  (path) => /^(?:\/[^/]+)+$/.test(path) && !/\/\.{1,2}(?:\/|$)/.test(path),
  'not a canonical absolute path',
)

const Action = z
  .object({
    v: z.literal(1),
    argv: z
      .array(text(ARG_BYTES_MAX))
      .min(1)
      .max(ARGS_MAX + 1),
    /** Environment variables, except MESH_*, which may differ between nodes. */
    env: z.record(VariableName, text(ARG_BYTES_MAX)),
    cwd: AbsolutePath,
    /** Inputs sorted by path bytes; paths may not nest. */
    inputs: z.array(z.tuple([AbsolutePath, EntryWire])).max(INPUTS_MAX),
    /** The action's outputs, sorted by name. */
    outputs: z
      .array(z.tuple([OutputName, AbsolutePath]))
      .min(1)
      .max(NIX_OUTPUTS_MAX),
    system: System,
    /** Digest of the host's userland, or of the image's layers and the sandbox's revision. */
    fingerprint: DigestBytes,
    /** Image layers, topmost first. */
    image: z.array(EntryWire).min(1).max(LAYERS_MAX).optional(),
    sealed: z.boolean(),
    network: z.boolean(),
    /** Set for builds in a VM. `kernel` is a supplied kernel tree; `ownKernel` is the digest of the worker's kernel. */
    vm: z
      .object({
        isRoot: z.boolean(),
        kernel: EntryWire.optional(),
        ownKernel: DigestBytes.optional(),
      })
      .optional(),
    /** Only for `builtin:fetch`: the digest that the output must have. */
    fetch: DigestBytes.optional(),
    extensions: Extensions.optional(),
  })
  .refine(
    ({ inputs }) => !overlaps(inputs.map(([path]) => path)),
    'input paths are unsorted or overlap',
  )
export type Action = z.infer<typeof Action>

/** Returns true if the paths are not strictly sorted, or one is nested in another. */
function overlaps(paths: readonly string[]): boolean {
  const seen = new Set<string>()
  for (const [at, path] of paths.entries()) {
    if (at > 0 && compareNames(paths[at - 1] ?? '', path) >= 0) return true
    for (let end = path.indexOf('/', 1); end !== -1; end = path.indexOf('/', end + 1))
      if (seen.has(path.slice(0, end))) return true
    seen.add(path)
  }
  return false
}

export function encodeAction(action: Action): Uint8Array<ArrayBuffer> {
  return encodeObject(Action, action)
}
/** Throws MESH0210 if the bytes are not an action that this version can run. */
export function decodeAction(bytes: Uint8Array): Action {
  const action = decodeCanonical(Action, bytes, 'action')
  parseJobExtensions(action)
  return action
}
export function actionDigest(action: Action): Digest {
  return sha256(encodePooled(Action, action))
}

/** An action and its encoding, for a lease about to be sent. The bytes share a pooled buffer. */
export interface EncodedAction {
  readonly action: Action
  readonly actionBytes: Uint8Array<ArrayBuffer>
}
export const toEncodedAction = (action: Action): EncodedAction => ({
  action,
  actionBytes: encodePooled(Action, action),
})

/** Default environment of a hermetic build, before its own `env` is applied. */
const fixedEnv = (): Record<string, string> => ({
  PATH: BUILD_PATH,
  HOME: '/build/home',
  TMPDIR: '/build/tmp',
  LC_ALL: 'C',
  TZ: 'UTC',
})

/** Builds the action for a resolved derivation in an environment. `fingerprint` counts without an image, `sandbox` with one. Pure. */
export function makeAction(
  resolved: ResolvedDerivation,
  place: ExecutionPlatform,
  fingerprint: Digest,
  sandbox?: SandboxRevision,
): Action {
  const variant = variantFor(resolved.variants, place)
  const image = imageFor(resolved, place)
  const inputs = variant === undefined ? resolved.inputs : { ...resolved.inputs, ...variant.inputs }
  const env = fixedEnv()
  const placed: [string, Entry][] = []
  for (const [name, entry] of Object.entries(inputs)) {
    const path = name.includes('.') ? `${WORK_DIRECTORY}/${name}` : `${BUILD_ROOT}/in/${name}`
    placed.push([path, entry])
    if (!name.includes('.')) env[name] = path
  }
  if (placed.length > 1) placed.sort(([a], [b]) => compareNames(a, b))
  const outputs = resolved.outputs.map((name): [string, string] => {
    const path = `${BUILD_ROOT}/out/${name}`
    env[name] = path
    return [name, path]
  })
  const action: Action = {
    v: 1,
    argv: [resolved.builder, ...resolved.args, ...(variant?.args ?? [])],
    env: Object.assign(env, resolved.env, variant?.env),
    cwd: WORK_DIRECTORY,
    inputs: placed,
    outputs,
    system: resolved.system,
    fingerprint:
      image.length === 0
        ? fingerprint
        : imageFingerprint(place.system, image, dependsOnSandbox(resolved) ? sandbox : undefined),
    sealed: resolved.sealed,
    network: resolved.network,
  }
  if (image.length > 0) action.image = [...image]
  if (resolved.fetch !== undefined) action.fetch = resolved.fetch
  if (resolved.vm !== undefined) {
    const ownKernel = resolved.vm.kernel === undefined ? place.vm?.kernel : undefined
    action.vm = { ...resolved.vm, ...(ownKernel && { ownKernel }) }
  }
  if (resolved.extensions !== undefined) action.extensions = { required: resolved.extensions }
  action.env = withoutGuardVariables(action, env)
  return action
}

/** Returns the inputs, image layers and kernel that an action needs, with display names. */
export function namedInputsOfAction({ inputs, image = [], vm }: Action): [string, Entry][] {
  const all = [...inputs, ...image.map((layer, at): [string, Entry] => [`image ${at + 1}`, layer])]
  if (vm?.kernel !== undefined) all.push(['kernel', vm.kernel])
  return all
}

export const inputEntriesOfAction = (action: Action): Entry[] =>
  namedInputsOfAction(action).map(([, entry]) => entry)

/** Returns the fingerprint of a build in an image, which does not depend on the host. */
function imageFingerprint(
  system: string,
  image: readonly Entry[],
  sandbox: SandboxRevision,
): Digest {
  const layers = image.map((layer) =>
    digestBytes(blobOf(layer)?.digest ?? sha256(new Uint8Array())),
  )
  return sha256(
    encodeCbor({ v: 1, system, image: layers, ...(sandbox !== undefined && { sandbox }) }),
  )
}

/** Returns the revision of the sandbox in the fingerprint of an action that runs on `system`. */
export const sandboxOfAction = ({ image, fingerprint }: Action, system: string): SandboxRevision =>
  image && SANDBOX_REVISIONS.find((one) => imageFingerprint(system, image, one) === fingerprint)

/** Returns the revision of the sandbox with which the job's action has this digest. */
export function findSandboxRevision(
  resolved: ResolvedDerivation,
  place: ExecutionPlatform,
  digest: Digest,
): SandboxRevision {
  if (imageFor(resolved, place).length === 0 || !dependsOnSandbox(resolved)) return undefined
  return SANDBOX_REVISIONS.find(
    (one) => actionDigest(makeAction(resolved, place, EMPTY_DIGEST, one)) === digest,
  )
}

/** The variable that has a slot's terms, as JSON, in the slot's action. No derivation may set it. */
export const SLOT_TERMS_VARIABLE = 'mesh_slot'

export const slotTermsAsEnv = (terms: object): Record<string, string> => ({
  [SLOT_TERMS_VARIABLE]: JSON.stringify(terms),
})

/** Returns the JSON of a slot's terms, or undefined if the action is that of a job. */
export const findSlotTerms = ({
  env,
}: {
  readonly env: Readonly<Record<string, string>>
}): string | undefined => env[SLOT_TERMS_VARIABLE]
