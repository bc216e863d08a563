/** The interfaces that both of Nix's remote protocols use. */
import type { Clock } from '../../base/clock.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { DryRun, RequestView } from '../../wire/api/api.ts'
import type { Graph } from '../../wire/jobs/derivation.ts'
import type { PathRights, ProveDerivationsRequest } from '../../wire/jobs/nix-object-messages.ts'
import type { NixObjects, UploadReporter } from './nix-objects.ts'
import type { Absence } from './root-absence.ts'

export const LOOKUPS_AT_ONCE = 64

export interface NixBuildLog {
  write(bytes: Uint8Array): Promise<void>
  end(): Promise<void>
}

/** The client of a build. */
export interface BuildObserver {
  /** Aborts when the client disconnects, which cancels the build. */
  readonly signal: AbortSignal
  notice(text: string): void
  /** Reports that a derivation has started. `node` is empty for a cache hit. */
  started(derivation: string, node: string): Promise<NixBuildLog>
}

export interface ServeDeps {
  readonly clock: Clock
  readonly objects: NixObjects
  readonly store: BlobStore
  /** Builds the graph's wanted derivations. `takesCopy` is true if the client downloads the outputs. */
  readonly build: (
    submission: { readonly graph: Graph; readonly takesCopy: boolean },
    observer: BuildObserver,
  ) => Promise<RequestView>
  readonly dryRun: (graph: Graph) => Promise<DryRun>
  /** Resolves to undefined if the root answers. */
  readonly rootAbsence: () => Promise<Absence | undefined>
  /** Protects valid paths from eviction until the session ends. */
  readonly keep: (paths: Iterable<string>) => void
  readonly announce: UploadReporter
  /** Asks the root once for each session. */
  readonly rights: () => Promise<PathRights>
  readonly prove: (
    body: ProveDerivationsRequest,
  ) => Promise<{ readonly unknown: readonly string[] }>
  /** Signs with the key of this node's binary cache. */
  readonly sign: (text: string) => string
}

export interface NixClient {
  readonly input: AsyncIterable<Uint8Array>
  /** Sends bytes to the client, and resolves when they are written. */
  readonly write: (bytes: Uint8Array) => Promise<void>
  /** Writes build log output to the client's stderr. */
  readonly tell: (bytes: Uint8Array) => void
  /** Aborts when the client disconnects. */
  readonly signal: AbortSignal
}
