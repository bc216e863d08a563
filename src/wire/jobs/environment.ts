/** Environments: where an action runs on a node, and the fingerprint that keys a host's own toolchain. */
import * as z from 'zod'
import { BoundedMap } from '../../base/bounded-map.ts'
import { encodeCbor } from '../codec/cbor.ts'
import { DigestBytes, DigestHex, digestBytes, sha256, type Digest } from '../core/digest.ts'
import { Feature, ImageName, System, text, ToolName } from '../core/names.ts'
import { programNameOf } from './tool-search.ts'

/**
 * Isolation levels, weakest first. `host`: no sandbox, not hermetic. `namespace`: a private root with the host's tools.
 * `image`: a private root made of the job's images.
 */
const ISOLATIONS = ['host', 'namespace', 'image'] as const
export const Isolation = z.enum(ISOLATIONS)
export type Isolation = z.infer<typeof Isolation>

const IMAGES_OFFERED_MAX = 64

/** Programs that belong to every fingerprint, where present. */
export const BASE_TOOLS = ['ar', 'as', 'c++', 'cc', 'ld', 'sh'] as const

/**
 * A host's userland: `base` covers os-release, arch, libc and BASE_TOOLS; `tools` has further programs
 * that derivations declared, `null` where the host lacks one.
 */
export const userlandSchema = <D extends z.ZodType<Digest>>(digest: D) =>
  z.object({ base: digest, tools: z.record(ToolName, digest.nullable()) })
export const UserlandWire = userlandSchema(DigestBytes)
export type Userland = z.infer<typeof UserlandWire>

const environmentSchema = <D extends z.ZodType<Digest>>(digest: D) =>
  z.object({
    system: System,
    isolation: Isolation,
    /** Label such as `debian-12`, for display only. */
    label: text(64),
    base: digest,
    tools: z.record(ToolName, digest.nullable()),
    features: z.array(Feature).max(64),
    /** The only user whose jobs may run here. It is set for `host`, unless the machine's owner has opened that to all. */
    onlyFor: text(256).optional(),
    /** The machine's native system, if it emulates `system`. */
    machine: System.optional(),
    /**
     * Set if builds run in VMs, with a root file system according to `isolation`. `kernel` is the digest of the node's
     * kernel; if absent, jobs must supply one.
     */
    vm: z.object({ isAccelerated: z.boolean(), kernel: digest.optional() }).optional(),
    /** Images that the node keeps ready; it fetches others when they are needed. */
    images: z
      .array(z.object({ name: ImageName, digest }))
      .max(IMAGES_OFFERED_MAX)
      .optional(),
  })
export const EnvironmentWire = environmentSchema(DigestBytes)
export const EnvironmentJson = environmentSchema(DigestHex)
export type Environment = z.infer<typeof EnvironmentWire>

export const isOpenTo = ({ onlyFor }: Environment, users: readonly string[] = []): boolean =>
  onlyFor === undefined || users.includes(onlyFor)

/** The kernel that a VM job needs: supplied by the job, any node's own, or a node's own with this digest. */
export const VmKernelRequirement = z.union([z.enum(['brought', 'own']), DigestHex])
export type VmKernelRequirement = z.infer<typeof VmKernelRequirement>

/** Returns a display name such as `namespace debian-12`, `image` or `vm image`. */
export function environmentName({
  isolation,
  label,
  isVm,
}: Pick<Environment, 'isolation' | 'label'> & { readonly isVm: boolean }): string {
  const kind = isVm ? 'vm' : isolation
  return kind === label ? kind : `${kind} ${label}`
}

/** Returns a tool's digest: null if the host lacks it, undefined if not probed. Safe for names like `constructor`. */
export function toolDigestOf(
  userland: Pick<Userland, 'tools'>,
  tool: string,
): Digest | null | undefined {
  return Object.hasOwn(userland.tools, tool) ? userland.tools[tool] : undefined
}

/** Returns a program's digest. If the derivation's own PATH lacks the program, uses the host's default one. */
export function toolDigestWithFallback(
  userland: Pick<Userland, 'tools'>,
  tool: string,
): Digest | null | undefined {
  const digest = toolDigestOf(userland, tool)
  return digest === null ? toolDigestOf(userland, programNameOf(tool)) : digest
}

/** Restricts a userland to `tools`; returns undefined if any is not probed yet. */
export function restrictUserlandTo(
  userland: Userland,
  tools: readonly string[],
): Userland | undefined {
  const known: Userland['tools'] = {}
  for (const tool of tools) {
    const hash = toolDigestOf(userland, tool)
    if (hash === undefined) return undefined
    known[tool] = hash
  }
  return { base: userland.base, tools: known }
}

/** Size of the fingerprint cache. Each lease needs its node's fingerprint twice. */
const FINGERPRINTS_MAX = 1_024
const fingerprints = new BoundedMap<string, Digest>(FINGERPRINTS_MAX)

/** Returns the environment's fingerprint including `tools`; undefined if any is not probed yet. */
export function fingerprintOf(
  environment: Pick<Environment, 'base' | 'tools' | 'system'>,
  tools: readonly string[],
): Digest | undefined {
  const { system, base } = environment
  const pairs: [string, Digest | null][] = []
  for (const tool of tools) {
    const hash = toolDigestOf(environment, tool)
    if (hash === undefined) return undefined
    pairs.push([tool, hash])
  }
  const key = `${system} ${base} ${pairs.join(' ')}`
  const known = fingerprints.get(key)
  if (known !== undefined) return known
  const bytesOf = (digest: Digest | null): Uint8Array | null =>
    digest === null ? null : digestBytes(digest)
  const fingerprint = sha256(
    encodeCbor({
      v: 1,
      system,
      base: digestBytes(base),
      tools: pairs.map(([tool, hash]) => [tool, bytesOf(hash)]),
    }),
  )
  fingerprints.set(key, fingerprint)
  return fingerprint
}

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
