/**
 * Caches the results of actions that a client with write access executed under a named cache. The cache gets the
 * `ActionResult` and its blobs. The entry refers to the signed result that it came from, and is a hit only while that
 * is the job's current result in the action cache.
 */
import type { Logger } from 'pino'
import * as z from 'zod'
import { MeshError, messageOf } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { jobKey, type Derivation } from '../../wire/jobs/derivation.ts'
import { resolveDerivation } from '../../wire/jobs/derivation-fields.ts'
import { DigestHex, sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import { findResultBlobs, putResult } from './bazel-results.ts'
import type { NamedCacheHandle } from './open-cache.ts'
import { inVirtualMachine } from '../../wire/jobs/field-guards.ts'
import { isSandboxFeature } from '../../wire/jobs/sandbox-revision.ts'

/** Maximum number of background writes. Beyond it, a client waits for its write. */
const WRITES_MAX = 256

/** Metadata of a cache entry, stored as one header per field. An entry can have four headers. */
const Stored = z.object({
  /** The job's keys: as submitted, and as rewritten by a policy that forces jobs into VMs. */
  jobs: z.array(DigestHex).max(2),
  /** A hash of the output's digest, because the digest itself would grant access to the output. */
  output: DigestHex,
  /** Hash of the workers' host files and kernels at the time that the root returned the result. */
  hosts: z.string(),
  traits: z.object({
    /** See `textTraitOf`. */
    text: z.string(),
    hasHostKernel: z.boolean(),
    hasMovableImage: z.boolean(),
    /** The revisions of the workers' sandboxes at that time, if they are known. The result has one of them. */
    sandboxes: z.array(z.string()).optional(),
  }),
})
type Stored = z.infer<typeof Stored>
export type ResultProvenance = Omit<Stored, 'hosts'>

/** A client that takes only ASCII shares no entries with the others. */
const textTraitOf = (isAsciiOnly: boolean): string => (isAsciiOnly ? 'latin' : 'unicode')

export function resultProvenanceOf(
  {
    derivation,
    hasMovableImage,
    isAsciiOnly,
  }: {
    readonly derivation: Derivation
    readonly hasMovableImage: boolean
    readonly isAsciiOnly: boolean
  },
  output: BlobRef,
): ResultProvenance {
  const { vm } = derivation
  const forms =
    vm === undefined ? [derivation, inVirtualMachine(derivation, { isRoot: false })] : [derivation]
  return {
    jobs: forms.flatMap((form) => resolveDerivation(form, () => undefined) ?? []).map(jobKey),
    output: sha256(output.digest),
    traits: {
      text: textTraitOf(isAsciiOnly),
      hasHostKernel: vm !== undefined && vm.kernel === undefined,
      hasMovableImage,
    },
  }
}

export interface ExecutionResultCacheDeps {
  readonly log: Logger
  readonly store: BlobStore
  /** Returns the jobs' verified results, newest first, except those of revoked builders and invalidated ones. */
  readonly resultsOf: (
    jobKeys: readonly Digest[],
  ) => Promise<ReadonlyMap<Digest, readonly { readonly result: ActionResult }[]>>
  /** Digests of the workers' files and kernels, as the root last reported them; undefined if it never has. */
  readonly hosts: () => Promise<readonly string[] | undefined>
}

interface FoundResult extends BlobRef {
  /** The blobs that the result names. */
  readonly refs: readonly BlobRef[]
}

interface Reader {
  /** Unknown for HTTP clients. */
  readonly isAsciiOnly?: boolean
  readonly mayExecute: boolean
}

/** Returns the cache key of an executed result. It contains a space, so no URL can address it. */
export const executionResultKey = (action: Digest): string => `executed ${action}`

export class ExecutionResultCache {
  readonly #deps: ExecutionResultCacheDeps
  readonly #writes = new Set<Promise<void>>()
  #isClosed = false

  constructor(deps: ExecutionResultCacheDeps) {
    this.#deps = deps
  }

  /** Caches an executed action's result, if the client may write to the cache. Throws MESH0108 after `close`. */
  async add(
    cache: NamedCacheHandle | undefined,
    action: Digest,
    result: {
      readonly bytes: Uint8Array
      readonly refs: readonly BlobRef[]
      readonly origin?: ResultProvenance
    },
  ): Promise<void> {
    const { store, log, hosts } = this.#deps
    const { origin } = result
    if (cache?.mayWrite !== true || origin === undefined) return
    if (this.#isClosed) throw new MeshError('MESH0108', 'this endpoint is stopping')
    const write = async (): Promise<void> => {
      const known = (await hosts()) ?? []
      const traits = { ...origin.traits, sandboxes: known.filter(isSandboxFeature) }
      const stored: Stored = { ...origin, traits, hosts: hashOf(known) }
      const headers = Object.entries(stored).map(([name, value]): [string, string] => [
        name,
        JSON.stringify(value),
      ])
      await putResult({ store, cache }, executionResultKey(action), { ...result, headers })
    }
    const written = write()
      .catch((error: unknown) =>
        log.debug(
          { cache: cache.name, reason: messageOf(error) },
          'an executed result was not cached',
        ),
      )
      .finally(() => this.#writes.delete(written))
    this.#writes.add(written)
    if (this.#writes.size > WRITES_MAX) await written
  }

  /** Waits for pending writes and rejects later ones, whose clients then retry at another endpoint. */
  async close(): Promise<void> {
    this.#isClosed = true
    await Promise.all(this.#writes)
  }

  /** Looks up an action's `ActionResult`, and returns it as a blob in the local store. Any failure is a cache miss. */
  find(cache: NamedCacheHandle, action: Digest, reader: Reader): Promise<FoundResult | undefined> {
    return this.#find(cache, action, reader).catch(() => undefined)
  }

  async #find(
    cache: NamedCacheHandle,
    action: Digest,
    { isAsciiOnly, mayExecute }: Reader,
  ): Promise<FoundResult | undefined> {
    const [value] = await cache.find([executionResultKey(action)], { isRead: true })
    if (value?.headers === undefined) return undefined
    const stored = Stored.parse(
      Object.fromEntries(value.headers.map(([name, json]) => [name, JSON.parse(json)])),
    )
    if (isAsciiOnly !== undefined && textTraitOf(isAsciiOnly) !== stored.traits.text)
      return undefined
    // The name may now refer to another image. Report a miss, so that the client's Execute call resolves it again.
    if (mayExecute && stored.traits.hasMovableImage) return undefined
    if (!(await this.#isCurrent(stored))) return undefined
    const refs = await findResultBlobs({ store: this.#deps.store, cache }, value.blob)
    return refs && { ...value.blob, refs }
  }

  async #isCurrent({ jobs, output, hosts: before, traits }: Stored): Promise<boolean> {
    const found = await this.#deps.resultsOf(jobs)
    const result = jobs
      .flatMap((job) => found.get(job)?.[0]?.result ?? [])
      .find(({ outputs: { out } }) => out?.kind === 'dir' && sha256(out.digest) === output)
    if (result === undefined) return false
    if (result.builder.isolation === 'image' && !(await this.#hasSandboxes(traits.sandboxes)))
      return false
    const hasHostKernel = traits.hasHostKernel || result.jobKey !== jobs[0]
    if (result.userland === null && !hasHostKernel) return true
    const hosts = await this.#deps.hosts()
    if (hosts === undefined) return true
    return result.hostFiles === undefined || hasHostKernel
      ? hashOf(hosts) === before
      : hosts.includes(result.hostFiles)
  }

  async #hasSandboxes(before: readonly string[] = []): Promise<boolean> {
    const now = ((await this.#deps.hosts()) ?? []).filter(isSandboxFeature)
    return now.length === 0 || (before.length > 0 && before.every((one) => now.includes(one)))
  }
}

const hashOf = (hosts: readonly string[]): string =>
  sha256(hosts.filter((one) => !isSandboxFeature(one)).join())
