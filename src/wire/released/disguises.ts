/**
 * Meanings that travel as variables, features, tags or names, because mesh 0.5 and earlier drop or refuse a field that
 * they do not know. Only this folder knows their spelling. They are part of cache keys and certificates, so they cannot
 * change. A new meaning is an extension instead (ADR 71). Pure.
 */
import { MeshError } from '../../base/errors.ts'
import { formatTimeLimit, parseDuration } from '../../base/units.ts'
import type { Digest } from '../core/digest.ts'
import { requiredExtensionNames, type Extensible } from '../core/extensions.ts'
import {
  DRV_INPUT_NAME,
  FEATURES_MAX,
  NIX_STORE_BUILDER,
  type Derivation,
} from '../jobs/derivation.ts'
import type { Userland } from '../jobs/environment.ts'
import { extensionFeature } from '../jobs/job-extensions.ts'
import { SANDBOX_REVISIONS, type SandboxRevision } from '../jobs/sandbox-revision.ts'

type Env = Readonly<Record<string, string>>
type Guardable = Pick<Derivation, 'needs' | 'env'>
interface Guarded extends Extensible {
  readonly vm?: unknown
}

/**
 * A guard protects a field that a released node would drop. No worker has its feature, so the job does not run without
 * the field, and its variable prevents a cache hit. A node that sees the field ignores both.
 */
interface Guard {
  readonly feature: string
  readonly variable: string
  /** What a job with the field needs, for messages. */
  readonly need: string
  readonly hasField: (job: Guarded) => boolean
}

const VM_GUARD: Guard = {
  feature: 'newer-mesh-for-vm',
  variable: 'mesh_needs_vm',
  need: 'a virtual machine',
  hasField: ({ vm }) => vm !== undefined,
}
const EXTENSIONS_GUARD: Guard = {
  feature: 'newer-mesh-for-extensions',
  variable: 'mesh_needs_extensions',
  need: 'an extension',
  hasField: (job) => requiredExtensionNames(job).length > 0,
}
const GUARDS = [VM_GUARD, EXTENSIONS_GUARD]

/** Makes a derivation run in a VM. */
export function inVirtualMachine<D extends Guardable, V>(derivation: D, vm: V): D & { vm: V } {
  const { needs, env } = derivation
  const guarded = [...new Set([...needs.features, VM_GUARD.feature])]
  const features = guarded.length > FEATURES_MAX ? needs.features : guarded
  return {
    ...derivation,
    vm,
    needs: { ...needs, features },
    env: { ...env, [VM_GUARD.variable]: '1' },
  }
}

/** Keeps a derivation from the nodes that do not know its required extensions. Idempotent. Throws MESH0211. */
export function guardExtensions<D extends Guardable & Extensible & { readonly name: string }>(
  derivation: D,
): D {
  const names = requiredExtensionNames(derivation)
  if (names.length === 0) return derivation
  const { name, needs, env } = derivation
  const features = [
    ...new Set([...needs.features, EXTENSIONS_GUARD.feature, ...names.map(extensionFeature)]),
  ]
  if (features.length > FEATURES_MAX)
    throw new MeshError(
      'MESH0211',
      `derivation "${name}" has ${features.length} features with those of its extensions, the limit is ${FEATURES_MAX}`,
    )
  return {
    ...derivation,
    needs: { ...needs, features },
    env: { ...env, [EXTENSIONS_GUARD.variable]: '1' },
  }
}

/** Whether the feature only guards a field that the job has, so that a worker need not offer it. */
export const isGuardFeature = (job: Guarded, feature: string): boolean =>
  GUARDS.some((guard) => guard.feature === feature && guard.hasField(job))

/** Returns `env` without the variables that guard the job's fields. */
export function withoutGuardVariables(job: Guarded, env: Record<string, string>): typeof env {
  const hidden = GUARDS.filter((guard) => guard.hasField(job)).map(({ variable }) => variable)
  if (hidden.length === 0) return env
  return Object.fromEntries(Object.entries(env).filter(([name]) => !hidden.includes(name)))
}

/** Returns what a derivation needs, if a released node has dropped the field that says so. */
export const findDroppedNeed = (derivation: Derivation): string | undefined =>
  GUARDS.find((guard) => guard.variable in derivation.env && !guard.hasField(derivation))?.need

/**
 * Tells the Nix and Guix jobs of this version from those of 0.5 and earlier, whose outputs may differ from the daemons':
 * their clients guessed the references of sources, and their workers linked equal files. The variable changes the job's
 * key, and the feature keeps the job from those workers.
 */
export const NIX_REVISION_ENV = { mesh_store_revision: '2' } as const
export const NIX_REVISION_FEATURE = 'store-builds-2'

type NixJob = Pick<Derivation, 'builder' | 'env'>

export const isCurrentNixJob = ({ builder, env }: NixJob): boolean =>
  builder === NIX_STORE_BUILDER && env['mesh_store_revision'] !== undefined

/** Whether a client or node of 0.5 or earlier has planned this build. Its result is neither a cache hit nor served. */
export const isOutdatedNixBuild = (job: NixJob & { readonly inputs: object }): boolean =>
  job.builder === NIX_STORE_BUILDER && DRV_INPUT_NAME in job.inputs && !isCurrentNixJob(job)

/** Returns the text for the summary of a request in which the derivation ran without this optional input. */
export const missingInputNote = ({ env }: Derivation, input: string): string | undefined =>
  env[`MESH_NOTE_WITHOUT_${input}`]

/** The variable that has a slot's terms, as JSON, in the slot's action. No derivation may set it. */
export const SLOT_TERMS_VARIABLE = 'mesh_slot'

export const slotTermsAsEnv = (terms: object): Env => ({
  [SLOT_TERMS_VARIABLE]: JSON.stringify(terms),
})

/** Returns the JSON of a slot's terms, or undefined if the action is that of a job. */
export const findSlotTerms = ({ env }: { readonly env: Env }): string | undefined =>
  env[SLOT_TERMS_VARIABLE]

/** A worker reports its sandbox's revision for images as a feature, which nodes of all versions forward and match. */
const SANDBOX_PREFIX = 'mesh-sandbox-'
/** Marks the environments of a worker that knows no revisions, and whose parent has filled them in. */
export const INFERRED_SANDBOX_FEATURE = `${SANDBOX_PREFIX}inferred`
/** For derivations that change their image's files. Unlike the feature of a revision, later revisions keep it. */
const WRITABLE_IMAGES_FEATURE = 'writable-images'

/** Returns the features that match exactly this revision; none if it is unknown. */
export const exactSandboxFeatures = (revision: SandboxRevision): string[] =>
  revision === undefined ? [] : [`${SANDBOX_PREFIX}${revision}`]

/** Returns the features that an image environment of this revision has. */
export const sandboxFeaturesOf = (revision: number): string[] => [
  ...exactSandboxFeatures(revision),
  ...(revision >= 2 ? [WRITABLE_IMAGES_FEATURE] : []),
]

export const isSandboxFeature = (feature: string): boolean =>
  feature.startsWith(SANDBOX_PREFIX) || feature === WRITABLE_IMAGES_FEATURE

export const sandboxRevisionOf = ({
  features,
}: {
  readonly features: readonly string[]
}): SandboxRevision =>
  SANDBOX_REVISIONS.find((one) => one !== undefined && features.includes(`${SANDBOX_PREFIX}${one}`))

/** A result has the digest of the host's files as a tool of this name. */
const HOST_FILES_TOOL = '+host-files'

export const joinHostFiles = (userland: Userland, hostFiles: Digest): Userland => ({
  ...userland,
  tools: { ...userland.tools, [HOST_FILES_TOOL]: hostFiles },
})

/** The inverse of `joinHostFiles`; undefined if the userland has no such digest. */
export function splitHostFiles(
  userland: Userland,
): { readonly userland: Userland; readonly hostFiles: Digest } | undefined {
  const { [HOST_FILES_TOOL]: hostFiles, ...tools } = userland.tools
  return hostFiles ? { userland: { ...userland, tools }, hostFiles } : undefined
}

/** The first releases know only these limits, and refuse a failure that names another in the field `limit`. */
type FirstLimit = 'timeout' | 'silent' | 'log'
type LaterLimit = 'output' | 'disk' | 'processes'

export interface ReachedLimit<Name = FirstLimit | LaterLimit> {
  readonly name: Name
  readonly value: number
}
export interface LimitFields {
  readonly limit?: ReachedLimit<FirstLimit> | undefined
  readonly exceeded?: ReachedLimit<LaterLimit> | undefined
}

/** Returns the fields of a failure that say which limit the build has reached. */
export const limitAsFields = ({ name, value }: ReachedLimit): LimitFields =>
  name === 'timeout' || name === 'silent' || name === 'log'
    ? { limit: { name, value } }
    : { exceeded: { name, value } }

export const findReachedLimit = ({ limit, exceeded }: LimitFields): ReachedLimit | undefined =>
  limit ?? exceeded

const EPHEMERAL_PREFIX = 'ephemeral-'

/** Returns a tag such as `ephemeral-1h`, whose member is removed that long after it was last seen. */
export const ephemeralTag = (forMs: number): string =>
  `${EPHEMERAL_PREFIX}${formatTimeLimit(forMs)}`

/** Returns the duration in a member's ephemeral tag, if it has one. */
export function ephemeralMsOf(tags: readonly string[]): number | undefined {
  const tag = tags.find((each) => each.startsWith(EPHEMERAL_PREFIX))
  return tag === undefined ? undefined : parseDuration(tag.slice(EPHEMERAL_PREFIX.length))
}

/** The tag of a member who may build store paths of Nix and Guix, but not supply their contents. */
export const NO_SUPPLY_TAG = 'no-supply'

/** Prefixes of user names. They cannot clash with members, whose names contain no colon. */
const VM_ONLY_PREFIX = 'vm:'
const VISITOR_PREFIX = 'login:'

/** Returns the VM-only user name that the root signs for an OIDC token, so that nodes need not know the OIDC rule. */
export const vmOnlyUserName = (user: string): string => `${VM_ONLY_PREFIX}${user}`

export const isVmOnlyUserName = (name: string): boolean => name.startsWith(VM_ONLY_PREFIX)

/**
 * Returns a visitor's name below the root's name. `source` is the name of a provider, or `token`. A visitor is a person
 * without a certificate whom the root has logged in to the dashboard. The session is an ordinary bearer token of the
 * root, whose nonce identifies the rule or token that admitted the visitor (ADR 40).
 */
export const visitorNameOf = (source: string, person: string): string =>
  `${VISITOR_PREFIX}${source}/${person}`

/** Returns whether a proof for `user`, signed by the member with this name and these roles, is a visitor's session. */
export const isVisitorOf = (
  { name, roles }: { readonly name: string; readonly roles: readonly string[] },
  user: string,
): boolean =>
  roles.includes('root') &&
  [VISITOR_PREFIX, vmOnlyUserName(VISITOR_PREFIX)].some((prefix) =>
    user.startsWith(`${name}/${prefix}`),
  )
