/** Concise builders of graphs, environments and results for scheduler tests. */
import { digestBytes, sha256, type Digest } from '../../src/wire/core/digest.ts'
import {
  DEFAULT_LIMITS,
  DEFAULT_NEEDS,
  MAX_JOBS_EXTENSION,
  type Derivation,
  type InputRef,
  type RunLimits,
} from '../../src/wire/jobs/derivation.ts'
import type { Environment } from '../../src/wire/jobs/environment.ts'
import type { RequestWire } from '../../src/wire/work/journal-records.ts'
import { type ActionResult, type SignedResult } from '../../src/wire/jobs/result.ts'
import { peerIdOf } from '../../src/wire/core/signature.ts'
import type { Entry } from '../../src/wire/core/tree.ts'
import type { Scheduler } from '../../src/scheduler/scheduler.ts'
import type { Grant, LastSeenNode } from '../../src/scheduler/state/events.ts'
import { derivedId } from '../../src/base/random.ts'
import { SignedSubmission, toSignedSubmission } from '../../src/wire/work/signed-submission.ts'
import { decodeObject, encodeObject } from '../../src/wire/codec/cbor.ts'

export const GIB = 2 ** 30
export const LINUX = 'x86_64-linux'

/** Returns a deterministic peer id for `name`. */
export function peerOf(name: string): string {
  return peerIdOf(digestBytes(sha256(`peer ${name}`)))
}

/** Returns the known nodes in the form that a restarted scheduler receives. */
export function seenBy({ nodes }: Pick<Scheduler, 'nodes'>): LastSeenNode[] {
  return [...nodes.values()]
    .filter(({ environments }) => environments.length > 0)
    .map(({ record, environments, capacity, lastSeenWall }) => ({
      record,
      environments,
      capacity,
      seenWallMs: lastSeenWall,
    }))
}

export function requestId(name: string): string {
  return derivedId('r', name)
}

export function fileEntry(text: string): Entry {
  return { kind: 'file', digest: sha256(text), size: text.length, executable: false }
}

export interface DerivationOptions {
  /** Dependencies, as `NAME` or `NAME.OUTPUT`. Their input variables are `in0`, `in1` and so on. */
  readonly after?: readonly string[]
  /** Contents of source files. */
  readonly sources?: readonly string[]
  readonly args?: readonly string[]
  readonly outputs?: readonly string[]
  readonly system?: string
  readonly sealed?: boolean
  readonly tools?: readonly string[]
  readonly cpus?: number
  readonly cpusMax?: number
  readonly memoryBytes?: number
  readonly features?: readonly string[]
  readonly run?: Partial<RunLimits>
  readonly urls?: readonly string[]
  /** Contents of the image layers. Without layers, the host's tools are used. */
  readonly image?: readonly string[]
  readonly hosts?: readonly string[]
  readonly variants?: readonly VariantOptions[]
}

export interface VariantOptions {
  readonly host: string
  readonly machine?: string
  readonly args?: readonly string[]
  readonly image?: readonly string[]
}

const layers = (texts: readonly string[] | undefined): Pick<Derivation, 'image'> =>
  texts === undefined
    ? {}
    : { image: texts.map((text) => ({ kind: 'entry', entry: fileEntry(text) })) }

/** Returns a sample derivation. Its arguments default to its name, so different names give different job keys. */
export function derivation(name: string, options: DerivationOptions = {}): Derivation {
  const inputs: Record<string, InputRef> = {}
  let inputCount = 0
  const variable = (): string => `in${inputCount++}`
  for (const reference of options.after ?? []) {
    const [from = '', output = 'out'] = reference.split('.')
    inputs[variable()] = { kind: 'output', derivation: from, output }
  }
  for (const text of options.sources ?? [])
    inputs[variable()] = { kind: 'entry', entry: fileEntry(text) }
  return {
    name,
    builder: options.urls === undefined ? '/bin/sh' : 'builtin:fetch',
    args: [...(options.args ?? [name])],
    env: {},
    inputs,
    outputs: [...(options.outputs ?? ['out'])],
    system: options.system ?? LINUX,
    hosts: [...(options.hosts ?? [])],
    ...layers(options.image),
    variants: (options.variants ?? []).map(({ host, machine, args = [], image }) => ({
      host,
      ...(machine === undefined ? {} : { machine }),
      args: [...args],
      env: {},
      inputs: {},
      ...layers(image),
    })),
    network: false,
    sealed: options.sealed ?? true,
    tools: [...(options.tools ?? [])],
    needs: {
      ...DEFAULT_NEEDS,
      cpus: { min: options.cpus ?? 1, max: Math.max(options.cpusMax ?? 1, options.cpus ?? 1) },
      memoryBytes: options.memoryBytes ?? 0,
      features: [...(options.features ?? [])],
    },
    run: { ...DEFAULT_LIMITS, ...options.run },
    ...(options.urls === undefined
      ? {}
      : { fetch: { urls: [...options.urls], sha256: sha256(options.urls.join()) } }),
  }
}

/** Returns a derivation whose builder reads its job count once, as those of Nix and Guix do. */
export const wholePackage = (name: string, options: DerivationOptions = {}): Derivation => ({
  ...derivation(name, { cpusMax: 64, ...options }),
  extensions: { optional: { [MAX_JOBS_EXTENSION]: true } },
})

export interface RequestOptions {
  readonly keepGoing?: boolean
  readonly noWait?: boolean
  readonly priority?: number
  readonly takesCopy?: boolean
  readonly wanted?: readonly string[]
  readonly user?: string
  readonly submittedAtWall?: number
  readonly waitLimitMs?: number
  readonly knownFailuresMs?: number
  /** Name of the open request that this part belongs to. */
  readonly partOf?: string
}

export function requestWire(
  name: string,
  derivations: readonly Derivation[],
  options: RequestOptions = {},
): RequestWire {
  return {
    id: requestId(name),
    user: options.user ?? 'test/local',
    entry: { peerId: peerOf('entry'), name: 'entry' },
    graph: {
      v: 1,
      name,
      derivations: [...derivations],
      wanted: [...(options.wanted ?? derivations.map((each) => each.name))],
    },
    priority: options.priority ?? 50,
    keepGoing: options.keepGoing ?? false,
    noWait: options.noWait ?? false,
    takesCopy: options.takesCopy ?? false,
    ...(options.waitLimitMs === undefined ? {} : { waitLimitMs: options.waitLimitMs }),
    ...(options.knownFailuresMs === undefined ? {} : { knownFailuresMs: options.knownFailuresMs }),
    ...(options.partOf === undefined ? {} : { partOf: requestId(options.partOf) }),
    submittedAtWall: options.submittedAtWall ?? 1_000_000,
  }
}

export interface EnvironmentOptions {
  readonly system?: string
  readonly isolation?: Environment['isolation']
  /** Arbitrary text that identifies the userland. */
  readonly base?: string
  readonly tools?: Readonly<Record<string, string | null>>
  readonly features?: readonly string[]
  /** The machine's native system, if `system` is emulated. */
  readonly machine?: string
}

export function environment(options: EnvironmentOptions = {}): Environment {
  const tools: Record<string, Digest | null> = {}
  for (const [tool, text] of Object.entries(options.tools ?? {}))
    tools[tool] = text === null ? null : sha256(`tool ${text}`)
  return {
    system: options.system ?? LINUX,
    isolation: options.isolation ?? 'namespace',
    label: `userland-${options.base ?? 'a'}`,
    base: sha256(`base ${options.base ?? 'a'}`),
    tools,
    features: [...(options.features ?? [])],
    ...(options.machine === undefined ? {} : { machine: options.machine }),
  }
}

/** Returns the output of a fetch action, which has the declared digest. */
export const sourceOf = ({ fetch }: Pick<Grant['action'], 'fetch'>): Entry | undefined =>
  fetch && { kind: 'file', digest: fetch, size: 10, executable: false }

/** Returns a valid result for a grant. Outputs are derived from the action, or from `made` (text or an entry). */
export function resultOf(
  grant: Pick<Grant, 'attempt' | 'action'>,
  made?: string | Entry,
): ActionResult {
  const { attempt, action } = grant
  return {
    v: 1,
    action: attempt.action,
    jobKey: attempt.job.key,
    attempt: attempt.id,
    exitCode: 0,
    outputs: Object.fromEntries(
      action.outputs.map(([name]): [string, Entry] => [
        name,
        typeof made === 'object'
          ? made
          : (sourceOf(action) ?? fileEntry(`${name} ${made ?? attempt.action}`)),
      ]),
    ),
    log: { digest: sha256(''), size: 0 },
    usage: { wallMs: 1000, cpuMs: 900, maxRssBytes: 1024 },
    userland: attempt.userland,
    builder: {
      peerId: attempt.node.peerId,
      name: attempt.node.name,
      system: attempt.system,
      isolation: attempt.isolation,
    },
    endedAtWallMs: attempt.startedAtWall,
  }
}

/** Returns a placeholder signed result, for code that does not verify it. */
export function unsigned(result: ActionResult): SignedResult {
  return {
    body: new Uint8Array(),
    builder: { peerId: result.builder.peerId, signature: new Uint8Array(64) },
  }
}

export const sha = (text: string): Digest => sha256(text)

/** Returns a request as it travels, without the fields that are undefined. */
export const submissionOf = (request: RequestWire): SignedSubmission =>
  decodeObject(
    SignedSubmission,
    encodeObject(SignedSubmission, toSignedSubmission(request)),
    'sample',
  )
