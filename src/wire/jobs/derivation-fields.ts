/**
 * This table says what each field of a derivation means for the job's key, for the kind of slot that can run the job,
 * for the copy that an audit builds, and for the proof that a job builds a derivation of Nix or Guix. The compiler rejects a field that has no row. Pure.
 */
import { sha256, type Digest } from '../core/digest.ts'
import { requiredExtensionNames } from '../core/extensions.ts'
import type { Entry } from '../core/tree.ts'
import {
  DRV_INPUT_NAME,
  type Derivation,
  type InputRef,
  type ResolvedDerivation,
} from './derivation.ts'
import { isGuardFeature, withoutGuardVariables } from './field-guards.ts'

/** Looks an output up; undefined while it is not known yet. */
export type OutputLookup = (derivation: string, output: string) => Entry | undefined

type Resolved = Omit<ResolvedDerivation, 'v'>
/** The fields that determine the outputs, and so are part of the key. */
type KeyName = keyof Resolved
type OtherName = Exclude<keyof Derivation, KeyName>

/** Stands for a value with an input that is not built yet. */
const PENDING = Symbol('pending')
type Pending = typeof PENDING

interface SlotRule {
  /** Whether the field allows a direct job. By default it does. */
  readonly allows?: (derivation: Derivation) => boolean
  /** What all jobs of one slot must have in common. By default nothing. */
  readonly shares?: (derivation: Derivation) => unknown
}

/** Returns the part of a field that must be as the `.drv` file says, since a builder can notice it. */
type ProofRule<K extends keyof Derivation> = (value: Derivation[K], job: Derivation) => unknown

interface KeyField<K extends KeyName> {
  /** Returns the field's value in the key. */
  readonly resolve: (value: Derivation[K], lookup: OutputLookup) => Resolved[K] | Pending
  /** Returns a value that resolves to `resolved` without any other derivation. */
  readonly copy: (resolved: Resolved[K], original: Derivation) => Derivation[K]
  readonly slot: SlotRule
  readonly proof: ProofRule<K>
}

interface OtherField<K extends OtherName> {
  readonly copy: (value: Derivation[K]) => Derivation[K]
  readonly slot: SlotRule
  readonly proof: ProofRule<K>
}

const same = <T>(value: T): T => value
const dropped = (): undefined => undefined
const sorted = (names: string[]): string[] => names.toSorted()
const AS_IS = { resolve: same, copy: same }
/** Each job in a slot may have its own value. */
const PER_JOB: SlotRule = {}
/** Each member may choose the value of a proven job. */
const freeChoice = (): null => null

/** Nodes of other versions compute the kind of a slot too, so the rows with `shares` keep their order, and new ones come last. */
const FIELDS: { readonly [K in KeyName]: KeyField<K> } & {
  readonly [K in OtherName]: OtherField<K>
} = {
  builder: {
    ...AS_IS,
    slot: { allows: ({ builder }) => !builder.startsWith('builtin:') },
    proof: same,
  },
  args: { ...AS_IS, slot: PER_JOB, proof: same },
  env: {
    ...AS_IS,
    slot: PER_JOB,
    proof: (env, job) =>
      Object.entries(withoutGuardVariables(job, env)).toSorted(([a], [b]) => (a < b ? -1 : 1)),
  },
  inputs: {
    resolve: resolveInputs,
    copy: asInputs,
    slot: { allows: ({ inputs }) => Object.values(inputs).every(isStored) },
    // The rule of paths judges the closures.
    proof: (inputs) => storedContentOf(inputs[DRV_INPUT_NAME]),
  },
  outputs: { resolve: sorted, copy: same, slot: PER_JOB, proof: sorted },
  system: { ...AS_IS, slot: { shares: ({ system }) => system }, proof: same },
  hosts: { resolve: sorted, copy: same, slot: { shares: ({ hosts }) => hosts }, proof: same },
  image: {
    resolve: resolveLayers,
    copy: (image) => image?.map(asInput),
    slot: { allows: ({ image = [] }) => image.every(isStored) },
    proof: (image) => image?.map(storedContentOf),
  },
  variants: {
    resolve: resolveVariants,
    copy: (variants) =>
      variants.map(({ inputs, image, ...variant }) => ({
        ...variant,
        inputs: asInputs(inputs),
        ...(image && { image: image.map(asInput) }),
      })),
    slot: { allows: ({ variants }) => variants.length === 0 },
    proof: (variants) => variants.length,
  },
  sealed: { ...AS_IS, slot: { shares: ({ sealed }) => sealed }, proof: same },
  network: { ...AS_IS, slot: { shares: ({ network }) => network }, proof: same },
  vm: {
    resolve(vm, lookup) {
      if (vm?.kernel === undefined) return vm && { isRoot: vm.isRoot }
      const kernel = findEntry(vm.kernel, lookup)
      return kernel === undefined ? PENDING : { isRoot: vm.isRoot, kernel }
    },
    copy: (vm) => vm && { isRoot: vm.isRoot, ...(vm.kernel && { kernel: asInput(vm.kernel) }) },
    slot: { allows: ({ vm }) => vm === undefined },
    proof: (vm) => vm !== undefined && (vm.isRoot || vm.kernel !== undefined),
  },
  needs: {
    copy: same,
    slot: {
      allows: ({ needs }) => needs.cpus.min === needs.cpus.max,
      shares: ({ needs }) => [needs.cpus.min, needs.memoryBytes, needs.diskBytes, needs.features],
    },
    proof: provenNeeds,
  },
  tools: {
    ...AS_IS,
    slot: {
      // Without an image, the builder and its PATH select host programs for the fingerprint, as the tools do.
      shares: ({ image = [], builder, env, tools }) =>
        image.length > 0 ? 'image' : [builder, env['PATH'], tools],
    },
    proof: same,
  },
  fetch: {
    resolve: (fetch) => fetch?.sha256,
    copy: (_digest, { fetch }) => fetch,
    slot: PER_JOB,
    proof: same,
  },
  extensions: {
    resolve: (extensions) =>
      requiredExtensionNames({ extensions }).length === 0 ? undefined : extensions?.required,
    copy: (required) => required && { required },
    slot: {
      shares(derivation) {
        const names = requiredExtensionNames(derivation)
        return names.length === 0 ? undefined : names
      },
    },
    proof: (_, job) => requiredExtensionNames(job),
  },
  run: {
    copy: same,
    slot: { allows: (derivation) => !needsRootScheduling(derivation) },
    // A limit that is reached fails only the steps that have it. job-proofs.ts checks the secrets.
    proof: freeChoice,
  },
  name: { copy: same, slot: PER_JOB, proof: freeChoice },
  optional: { copy: dropped, slot: PER_JOB, proof: (optional) => optional ?? [] },
  where: { copy: dropped, slot: PER_JOB, proof: freeChoice },
  lines: { copy: dropped, slot: PER_JOB, proof: freeChoice },
}

const KEY_FIELDS: { readonly [K in KeyName]: KeyField<K> } = FIELDS
const OTHER_FIELDS: { readonly [K in OtherName]: OtherField<K> } = FIELDS
const PROOF_FIELDS: {
  readonly [K in keyof Required<Derivation>]: { readonly proof: ProofRule<K> }
} = FIELDS
const NAMES = Object.keys(FIELDS).filter((name): name is keyof Derivation => name in FIELDS)
const KEY_NAMES = NAMES.filter((name): name is KeyName => 'resolve' in FIELDS[name])
const OTHER_NAMES = NAMES.filter((name): name is OtherName => !('resolve' in FIELDS[name]))
const SLOT_CONDITIONS = NAMES.flatMap((name) => FIELDS[name].slot.allows ?? [])
const SLOT_TRAITS = NAMES.flatMap((name) => FIELDS[name].slot.shares ?? [])

/** Resolves a derivation's inputs; returns undefined if any is still unknown. */
export function resolveDerivation(
  derivation: Derivation,
  lookup: OutputLookup,
): ResolvedDerivation | undefined {
  const resolved: Partial<ResolvedDerivation> = { v: 1 }
  for (const name of KEY_NAMES)
    if (!resolveField(resolved, name, derivation[name], lookup)) return undefined
  return isFilled(resolved) ? resolved : undefined
}

/** Returns false if the field has an input that is still unknown. */
function resolveField<K extends KeyName>(
  resolved: Partial<Pick<Resolved, K>>,
  name: K,
  given: Derivation[K],
  lookup: OutputLookup,
): boolean {
  const value = KEY_FIELDS[name].resolve(given, lookup)
  if (value === PENDING) return false
  if (value !== undefined) resolved[name] = value
  return true
}

/** Narrows an object to which every row of the table has added its field. */
const isFilled = <T>(_fields: Partial<T>): _fields is T => true

/** Returns a derivation that has the key of `resolved`, and depends on no other. `original` is one that resolved to it. */
export function standaloneCopy(resolved: ResolvedDerivation, original: Derivation): Derivation {
  const copy: Derivation = { ...original }
  const copyKeyField = <K extends KeyName>(name: K, value: Resolved[K]): void => {
    copy[name] = KEY_FIELDS[name].copy(value, original)
  }
  const copyOtherField = <K extends OtherName>(name: K, value: Derivation[K]): void => {
    copy[name] = OTHER_FIELDS[name].copy(value)
  }
  for (const name of KEY_NAMES) copyKeyField(name, resolved[name])
  for (const name of OTHER_NAMES) copyOtherField(name, original[name])
  return copy
}

/** Returns whether a job uses a VM, verification or secrets, so that only the root may run it or look it up. */
export function needsRootScheduling({ vm, run }: Derivation): boolean {
  return vm !== undefined || (run.verify ?? 1) > 1 || (run.credentials ?? []).length > 0
}

/** Hashes a job's requirements; jobs with equal hashes share slots. Undefined if it cannot be a direct job. */
export function slotKindOf(derivation: Derivation): Digest | undefined {
  if (!SLOT_CONDITIONS.every((allows) => allows(derivation))) return undefined
  const traits = SLOT_TRAITS.map((shares) => shares(derivation))
  return sha256(JSON.stringify(traits.filter((trait) => trait !== undefined)))
}

/** Hashes all that a client can choose and a builder can notice, except the closures, the limits and the worker. */
export function proofShapeOf(job: Derivation): Digest {
  const covered = <K extends keyof Derivation>(name: K, value: Derivation[K]): unknown =>
    PROOF_FIELDS[name].proof(value, job)
  return sha256(JSON.stringify(NAMES.map((name) => covered(name, job[name]))))
}

function storedContentOf(input: InputRef | undefined): unknown {
  return input?.kind === 'entry' && input.entry.kind !== 'symlink'
    ? [input.entry.kind, input.entry.digest]
    : null
}

/** A tag only chooses among workers. Another feature may change the sandbox, as `kvm` does. */
function provenNeeds(
  { cpus, memoryBytes, diskBytes, features }: Derivation['needs'],
  job: Derivation,
): unknown {
  const noticed = features.filter((one) => !one.startsWith('tag:') && !isGuardFeature(job, one))
  return [cpus.min, cpus.max, memoryBytes, diskBytes, [...new Set(noticed)].toSorted()]
}

function resolveInputs(
  inputs: Readonly<Record<string, InputRef>>,
  lookup: OutputLookup,
): Record<string, Entry> | Pending {
  const resolved: Record<string, Entry> = {}
  for (const [name, input] of Object.entries(inputs)) {
    const entry = findEntry(input, lookup)
    if (entry === undefined) return PENDING
    resolved[name] = entry
  }
  return resolved
}

function resolveLayers(
  image: readonly InputRef[] | undefined,
  lookup: OutputLookup,
): Entry[] | undefined | Pending {
  const layers = image?.map((layer) => findEntry(layer, lookup))
  return layers === undefined || layers.every((entry) => entry !== undefined) ? layers : PENDING
}

function resolveVariants(
  variants: Derivation['variants'],
  lookup: OutputLookup,
): Resolved['variants'] | Pending {
  const resolved: Resolved['variants'] = []
  for (const { inputs: named, image: layers, ...variant } of variants) {
    const inputs = resolveInputs(named, lookup)
    const image = resolveLayers(layers, lookup)
    if (inputs === PENDING || image === PENDING) return PENDING
    resolved.push({ ...variant, inputs, ...(image && { image }) })
  }
  return resolved
}

function findEntry(input: InputRef, lookup: OutputLookup): Entry | undefined {
  return input.kind === 'entry' ? input.entry : lookup(input.derivation, input.output)
}

function isStored({ kind }: InputRef): boolean {
  return kind === 'entry'
}

function asInput(entry: Entry): InputRef {
  return { kind: 'entry', entry }
}

function asInputs(entries: Readonly<Record<string, Entry>>): Record<string, InputRef> {
  return Object.fromEntries(Object.entries(entries).map(([name, entry]) => [name, asInput(entry)]))
}
