/**
 * Derivations as they are submitted, and resolved ones, whose digest is the key of a job.
 *
 * A derivation names its inputs; some are outputs of other derivations of the same graph. Once all of
 * them are known as digests it is *resolved*: two resolved derivations with equal bytes are one job.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { encodeBriefly, encodeObject } from '../codec/cbor.ts'
import { inputsOf, type WithInputs } from './derivation-inputs.ts'
import { DigestBytes, DigestHex, sha256, type Digest } from '../core/digest.ts'
import {
  CredentialName,
  DerivationName,
  Feature,
  InputName,
  OutputName,
  System,
  text,
  ToolName,
  VariableName,
} from '../core/names.ts'
import { EntryWire, EntryJson, type Entry } from '../core/tree.ts'

export const DERIVATIONS_MAX = 20_000
/** `count` is left out where counting has stopped at the limit. */
export function tooManyDerivations(what: string, count?: number): MeshError {
  const observed = count ?? `more than ${DERIVATIONS_MAX}`
  return new MeshError(
    'MESH0210',
    `${what} has ${observed} derivations, the limit is ${DERIVATIONS_MAX}`,
    {
      hints: [
        'split it into several requests: a later one takes the outputs of an earlier one by their CIDs',
      ],
    },
  )
}
export const INPUTS_MAX = 10_000
export const ARGS_MAX = 10_000
export const ARG_BYTES_MAX = 128 * 1024
export const OUTPUTS_MAX = 64
export const VARIANTS_MAX = 64
const FEATURES_MAX = 64
/** Images on top of each other. */
export const LAYERS_MAX = 8
/** The most nodes that build one derivation to be compared. */
export const VERIFY_MAX = 9
/** Texts by which a line of a log tells that a build is lost. */
export const FATAL_TEXTS_MAX = 16
export const FatalText = text(256).regex(/^[^\n]+$/, 'expected a part of one line')
/** Secrets of one derivation, and the bytes of one of them. */
export const CREDENTIALS_MAX = 16
export const CREDENTIAL_BYTES_MAX = 64 * 1024
/** The builder that fetches a URL in the worker itself; its output must have the declared sha256. */
export const BUILTIN_FETCH = 'builtin:fetch'
/**
 * The builder of objects for stores of Nix and Guix. Its outputs are closures (src/nix/closure.ts), as are its inputs,
 * but for one: RECIPE is the derivation to build; OBJECTS tells of objects that exist, and where they can be fetched.
 */
export const BUILTIN_STORE = 'builtin:store'
export const RECIPE = 'recipe.drv'
export const OBJECTS = 'recipe.narinfo'
/** What nodes tell that can build those. */
export const STORE_FEATURE = 'store-builds'
/**
 * An older node drops `vm` from a derivation, so clients add a feature that no node has, and a variable. With the feature
 * the job runs nowhere there, and with the variable it has no cache hit. Newer nodes ignore both beside `vm`.
 */
export const VM_GUARD = { feature: 'newer-mesh-for-vm', variable: 'mesh_needs_vm' } as const

/** Under `trust.builders` the root adds this tag to every job, and to the nodes that count. No certificate can have a `+`. */
export const BUILDER_TAG = 'trusted-builder+'

/** An input as written: a source that is in the store, or the output of another derivation. */
export type InputRef =
  | { kind: 'entry'; entry: Entry }
  | { kind: 'output'; derivation: string; output: string }

const Env = z.record(VariableName, text(ARG_BYTES_MAX))
const Args = z.array(text(ARG_BYTES_MAX)).max(ARGS_MAX)
const ms = z
  .int()
  .min(1)
  .max(30 * 24 * 3600 * 1000)

/** What a node must have. Never part of a key: raising memory does not rebuild. */
export const Needs = z.object({
  /** The job may use from `min` to `max` processors; it starts with what is free in that range. */
  cpus: z.object({ min: z.int().min(1).max(4096), max: z.int().min(1).max(4096) }),
  memoryBytes: z
    .int()
    .min(0)
    .max(2 ** 46),
  diskBytes: z
    .int()
    .min(0)
    .max(2 ** 50),
  features: z.array(Feature).max(FEATURES_MAX),
})
export type Needs = z.infer<typeof Needs>

/** Limits of one run, and what it is given that is in no store. Never part of a key. */
export const RunLimits = z.object({
  timeoutMs: ms,
  maxSilentMs: ms,
  maxLogBytes: z
    .int()
    .min(1024)
    .max(2 ** 34),
  /** Retries after a failure of the infrastructure; a failure of the build is never retried. */
  retries: z.int().min(0).max(20),
  /** Of all outputs together; no limit where it is left out. */
  maxOutputBytes: z
    .int()
    .min(1)
    .max(2 ** 50)
    .optional(),
  /** A build that prints a line with one of them is ended at once. */
  fatal: z.array(FatalText).max(FATAL_TEXTS_MAX).optional(),
  /** Keep the build directory of an attempt that fails, for a while, at its node. */
  keepFailed: z.boolean().optional(),
  /** Different nodes that build it, whose outputs must be equal; one where it is left out. */
  verify: z.int().min(1).max(VERIFY_MAX).optional(),
  /** Names of secrets that its build is given; who may have them is known to the root. */
  credentials: z.array(CredentialName).max(CREDENTIALS_MAX).optional(),
  /**
   * False: it takes no stored result, and what it makes is for its own request alone. Where it is left out,
   * it is true for what uses no credentials.
   */
  cache: z.boolean().optional(),
})
export type RunLimits = z.infer<typeof RunLimits>

export const DEFAULT_NEEDS: Needs = {
  cpus: { min: 1, max: 1 },
  memoryBytes: 0,
  diskBytes: 0,
  features: [],
}
export const DEFAULT_LIMITS: RunLimits = {
  timeoutMs: 3600_000,
  maxSilentMs: 1800_000,
  maxLogBytes: 64 * 1024 * 1024,
  retries: 2,
}

const derivationSchema = <D extends z.ZodType<Digest>, E extends z.ZodType<Entry>>(
  digest: D,
  entry: E,
) => {
  const input = z.discriminatedUnion('kind', [
    z.object({ kind: z.literal('entry'), entry }),
    z.object({ kind: z.literal('output'), derivation: DerivationName, output: OutputName }),
  ])
  const inputs = z.record(InputName, input)
  /** File systems on top of each other, the uppermost first; none: the host's own tools. */
  const image = z.array(input).max(LAYERS_MAX).optional()
  return z.object({
    name: DerivationName,
    /** Absolute path, `./NAME` of an input, a bare program name, or `builtin:fetch`. */
    builder: text(4096).min(1),
    args: Args,
    env: Env,
    inputs,
    outputs: z.array(OutputName).min(1).max(OUTPUTS_MAX),
    /** What the outputs run on. */
    system: System,
    /** Systems of the machines that may run it. Empty: those equal to `system`, and those of the variants. */
    hosts: z.array(System).max(16),
    image,
    /**
     * Extra arguments, environment and inputs by the system of the environment that runs it, and, where
     * `machine` is given, of the machine that emulates that one. An image takes the place of the derivation's;
     * an empty one means the host's own tools.
     */
    variants: z
      .array(
        z.object({ host: System, machine: System.optional(), args: Args, env: Env, inputs, image }),
      )
      .max(VARIANTS_MAX),
    network: z.boolean(),
    /** Whether it must be built in a private root with nothing undeclared. */
    sealed: z.boolean(),
    /** It is built in a virtual machine. `kernel` is a tree with a kernel; without one the worker's own is used. */
    vm: z.object({ isRoot: z.boolean(), kernel: input.optional() }).optional(),
    /** Further programs of the host whose contents belong to the fingerprint. Sorted, no duplicates. */
    tools: z.array(ToolName).max(256),
    needs: Needs,
    run: RunLimits,
    /** Only for `builtin:fetch`. */
    fetch: z.object({ urls: z.array(text(4096)).min(1).max(16), sha256: digest }).optional(),
    /** `file:line` of its definition, for messages. */
    where: text(1024).optional(),
    /** Lines of that file where what a node must have is asked for. */
    lines: z
      .partialRecord(
        z.enum(['system', 'host', 'cpus', 'memory', 'disk', 'features', 'tools', 'sealed']),
        z.int().min(1),
      )
      .optional(),
  })
}

/** Derivation in messages. */
export const DerivationWire = derivationSchema(DigestBytes, EntryWire)
/** Derivation in JSON. */
export const DerivationJson = derivationSchema(DigestHex, EntryJson)
export type Derivation = z.infer<typeof DerivationWire>

const graphSchema = <D extends z.ZodType<Derivation>>(derivation: D) =>
  z.object({
    v: z.literal(1),
    /** What people see in lists: usually the file's name. */
    name: text(256),
    derivations: z.array(derivation).min(1).max(DERIVATIONS_MAX),
    /** Names of the derivations that were asked for. */
    wanted: z.array(DerivationName).min(1).max(DERIVATIONS_MAX),
  })
export const GraphWire = graphSchema(DerivationWire)
export const GraphJson = graphSchema(DerivationJson)
export type Graph = z.infer<typeof GraphWire>

const ResolvedInputs = z.record(InputName, EntryWire)
const ResolvedImage = z.array(EntryWire).max(LAYERS_MAX).optional()
/** All of a derivation that decides its outputs, with every input known. Its canonical bytes are the job's key. */
const Resolved = z.object({
  v: z.literal(1),
  builder: text(4096),
  args: Args,
  env: Env,
  inputs: ResolvedInputs,
  outputs: z.array(OutputName),
  system: System,
  hosts: z.array(System),
  image: ResolvedImage,
  variants: z.array(
    z.object({
      host: System,
      machine: System.optional(),
      args: Args,
      env: Env,
      inputs: ResolvedInputs,
      image: ResolvedImage,
    }),
  ),
  network: z.boolean(),
  sealed: z.boolean(),
  vm: z.object({ isRoot: z.boolean(), kernel: EntryWire.optional() }).optional(),
  tools: z.array(ToolName),
  fetch: DigestBytes.optional(),
})
export type ResolvedDerivation = z.infer<typeof Resolved>

/** Looks an output up; undefined while it is not known yet. */
export type OutputLookup = (derivation: string, output: string) => Entry | undefined

/** The resolved derivation, or undefined while an input is not known. Pure. */
export function resolveDerivation(
  derivation: Derivation,
  lookup: OutputLookup,
): ResolvedDerivation | undefined {
  const inputs = resolveInputs(derivation.inputs, lookup)
  const image = resolveImage(derivation.image, lookup)
  const { vm } = derivation
  const kernel = vm?.kernel && entryOf(vm.kernel, lookup)
  if (inputs === undefined || image === undefined) return undefined
  if (vm?.kernel !== undefined && kernel === undefined) return undefined
  const variants: ResolvedDerivation['variants'] = []
  for (const { host, machine, args, env, ...variant } of derivation.variants) {
    const resolved = resolveInputs(variant.inputs, lookup)
    const layers = resolveImage(variant.image, lookup)
    if (resolved === undefined || layers === undefined) return undefined
    variants.push({
      host,
      ...(machine === undefined ? {} : { machine }),
      args,
      env,
      inputs: resolved,
      ...(variant.image === undefined ? {} : { image: layers }),
    })
  }
  return {
    v: 1,
    builder: derivation.builder,
    args: derivation.args,
    env: derivation.env,
    inputs,
    outputs: derivation.outputs.toSorted(),
    system: derivation.system,
    hosts: derivation.hosts.toSorted(),
    ...(derivation.image === undefined ? {} : { image }),
    variants,
    network: derivation.network,
    sealed: derivation.sealed,
    ...(vm && { vm: { isRoot: vm.isRoot, ...(kernel && { kernel }) } }),
    tools: derivation.tools,
    ...(derivation.fetch === undefined ? {} : { fetch: derivation.fetch.sha256 }),
  }
}

function resolveInputs(
  inputs: Readonly<Record<string, InputRef>>,
  lookup: OutputLookup,
): Record<string, Entry> | undefined {
  const resolved: Record<string, Entry> = {}
  for (const [name, input] of Object.entries(inputs)) {
    const entry = entryOf(input, lookup)
    if (entry === undefined) return undefined
    resolved[name] = entry
  }
  return resolved
}

/** Its layers, none where no image is named; undefined while one of them is not known. */
function resolveImage(
  image: readonly InputRef[] | undefined,
  lookup: OutputLookup,
): Entry[] | undefined {
  const layers: Entry[] = []
  for (const input of image ?? []) {
    const entry = entryOf(input, lookup)
    if (entry === undefined) return undefined
    layers.push(entry)
  }
  return layers
}

const entryOf = (input: InputRef, lookup: OutputLookup): Entry | undefined =>
  input.kind === 'entry' ? input.entry : lookup(input.derivation, input.output)

/** The unit of dedupe and of cache look-up, known before any node is chosen. */
export function jobKey(resolved: ResolvedDerivation): Digest {
  return sha256(encodeBriefly(Resolved, resolved))
}

export const encodeJob = (resolved: ResolvedDerivation): Uint8Array<ArrayBuffer> =>
  encodeObject(Resolved, resolved)

/** The names of the derivations that `derivation` takes outputs from, without duplicates. */
export function dependenciesOf(derivation: Derivation): string[] {
  const names = new Set<string>()
  for (const input of inputsOf(derivation)) if (input.kind === 'output') names.add(input.derivation)
  return [...names]
}

/** All that a resolved derivation may take. */
export const entriesOf = (resolved: WithInputs<Entry>): Entry[] => inputsOf(resolved)

/** The derivation as it is submitted for a virtual machine. */
export function inVirtualMachine<D extends Pick<Derivation, 'needs' | 'env'>, V>(
  derivation: D,
  vm: V,
): D & { vm: V } {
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

/** Where a derivation may run: what an environment is as far as variants look at it. */
export interface Place {
  readonly system: string
  /** The machine's own system, where it emulates that one. */
  readonly machine?: string | undefined
  /** Of a virtual machine: the digest of its worker's own kernel. */
  readonly vm?: { readonly kernel?: Digest | undefined } | undefined
}

/** The variant for an environment: one for just its machine comes before one for whatever machine. */
export function variantFor<
  V extends { readonly host: string; readonly machine?: string | undefined },
>(variants: readonly V[], { system, machine = system }: Place): V | undefined {
  if (variants.length === 0) return undefined
  const fitting = variants.filter(({ host }) => host === system)
  return (
    fitting.find((variant) => variant.machine === machine) ??
    fitting.find((variant) => variant.machine === undefined)
  )
}

/** The layers that it runs in there; none: the host's own tools. */
export function imageFor<I>(
  derivation: {
    readonly image?: readonly I[] | undefined
    readonly variants: readonly {
      readonly host: string
      readonly machine?: string | undefined
      readonly image?: readonly I[] | undefined
    }[]
  },
  place: Place,
): readonly I[] {
  return variantFor(derivation.variants, place)?.image ?? derivation.image ?? []
}

/** The systems of the machines that may run it; the target itself when nothing else is said. */
export function hostsOf(derivation: {
  readonly system: string
  readonly hosts: readonly string[]
  readonly variants: readonly { readonly host: string }[]
}): readonly string[] {
  if (derivation.hosts.length > 0) return derivation.hosts
  if (derivation.variants.length === 0) return [derivation.system]
  return [...new Set([derivation.system, ...derivation.variants.map((variant) => variant.host)])]
}
