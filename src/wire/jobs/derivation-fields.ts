/**
 * This table says what each field of a derivation means for the job's key, for the kind of slot that can run the job,
 * and for the copy that an audit builds. The compiler rejects a field that has no row. Pure.
 */
import { sha256, type Digest } from '../core/digest.ts'
import { requiredExtensionNames } from '../core/extensions.ts'
import type { Entry } from '../core/tree.ts'
import type { Derivation, InputRef, ResolvedDerivation } from './derivation.ts'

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

interface KeyField<K extends KeyName> {
  /** Returns the field's value in the key. */
  readonly resolve: (value: Derivation[K], lookup: OutputLookup) => Resolved[K] | Pending
  /** Returns a value that resolves to `resolved` without any other derivation. */
  readonly copy: (resolved: Resolved[K], original: Derivation) => Derivation[K]
  readonly slot: SlotRule
}

interface OtherField<K extends OtherName> {
  readonly copy: (value: Derivation[K]) => Derivation[K]
  readonly slot: SlotRule
}

const same = <T>(value: T): T => value
const dropped = (): undefined => undefined
const sorted = (names: string[]): string[] => names.toSorted()
const AS_IS = { resolve: same, copy: same }
/** Each job in a slot may have its own value. */
const PER_JOB: SlotRule = {}

/** Nodes of 0.7 compute the kind of a slot too, so the rows with `shares` keep their order, and new ones come last. */
const FIELDS: { readonly [K in KeyName]: KeyField<K> } & {
  readonly [K in OtherName]: OtherField<K>
} = {
  builder: { ...AS_IS, slot: { allows: ({ builder }) => !builder.startsWith('builtin:') } },
  args: { ...AS_IS, slot: PER_JOB },
  env: { ...AS_IS, slot: PER_JOB },
  inputs: {
    resolve: resolveInputs,
    copy: asInputs,
    slot: { allows: ({ inputs }) => Object.values(inputs).every(isStored) },
  },
  outputs: { resolve: sorted, copy: same, slot: PER_JOB },
  system: { ...AS_IS, slot: { shares: ({ system }) => system } },
  hosts: { resolve: sorted, copy: same, slot: { shares: ({ hosts }) => hosts } },
  image: {
    resolve: resolveLayers,
    copy: (image) => image?.map(asInput),
    slot: { allows: ({ image = [] }) => image.every(isStored) },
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
  },
  sealed: { ...AS_IS, slot: { shares: ({ sealed }) => sealed } },
  network: { ...AS_IS, slot: { shares: ({ network }) => network } },
  vm: {
    resolve(vm, lookup) {
      if (vm?.kernel === undefined) return vm && { isRoot: vm.isRoot }
      const kernel = findEntry(vm.kernel, lookup)
      return kernel === undefined ? PENDING : { isRoot: vm.isRoot, kernel }
    },
    copy: (vm) => vm && { isRoot: vm.isRoot, ...(vm.kernel && { kernel: asInput(vm.kernel) }) },
    slot: { allows: ({ vm }) => vm === undefined },
  },
  needs: {
    copy: same,
    slot: {
      allows: ({ needs }) => needs.cpus.min === needs.cpus.max,
      shares: ({ needs }) => [needs.cpus.min, needs.memoryBytes, needs.diskBytes, needs.features],
    },
  },
  tools: {
    ...AS_IS,
    slot: {
      // Without an image, the builder and its PATH select host programs for the fingerprint, as the tools do.
      shares: ({ image = [], builder, env, tools }) =>
        image.length > 0 ? 'image' : [builder, env['PATH'], tools],
    },
  },
  fetch: {
    resolve: (fetch) => fetch?.sha256,
    copy: (_digest, { fetch }) => fetch,
    slot: PER_JOB,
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
  },
  run: { copy: same, slot: { allows: (derivation) => !needsRootScheduling(derivation) } },
  name: { copy: same, slot: PER_JOB },
  optional: { copy: dropped, slot: PER_JOB },
  where: { copy: dropped, slot: PER_JOB },
  lines: { copy: dropped, slot: PER_JOB },
}

const KEY_FIELDS: { readonly [K in KeyName]: KeyField<K> } = FIELDS
const OTHER_FIELDS: { readonly [K in OtherName]: OtherField<K> } = FIELDS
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
