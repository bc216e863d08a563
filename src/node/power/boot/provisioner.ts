/** Turns a machine into a worker by network-booting it from an image, regardless of what is installed on it. */
import { realpath } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { hashFile } from '../../../files/ingest.ts'
import type { BlobStore } from '../../../store/blob-store.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { BootFileBuilder, type StoredFile } from './boot-files.ts'
import { BootServer, type BootServerOptions } from './boot-server.ts'

export interface ProvisionerDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly store: Pick<BlobStore, 'read' | 'open' | 'pathOf'>
  /** Fetches an entry and its contents into the store. */
  readonly obtain: (entry: Entry, signal: AbortSignal) => Promise<unknown>
  /** Returns the path of the single-file mesh executable for a `uname -m` architecture. */
  readonly program: (machine: string) => Promise<string>
}

export interface ProvisionTarget {
  readonly name: string
  readonly macs: readonly string[]
  readonly image: Entry
  /** The machine's architecture, as printed by `uname -m`. */
  readonly kind: string
  readonly token: string
}

export class Provisioner implements AsyncDisposable {
  readonly #deps: ProvisionerDeps
  readonly #images: BootFileBuilder
  readonly #server: BootServer | undefined

  /** Network boot is disabled if `serve` is undefined. */
  constructor(
    deps: ProvisionerDeps,
    options: { readonly directory: string; readonly serve: BootServerOptions | undefined },
  ) {
    this.#deps = deps
    this.#images = new BootFileBuilder(deps.store, join(options.directory, 'boot'))
    this.#server = options.serve && new BootServer(deps, options.serve)
  }

  /** Calls `start` to network-boot the machine, and resolves when the machine has downloaded its boot files. */
  async provision(
    { image, kind, ...machine }: ProvisionTarget,
    start: () => Promise<void>,
    signal: AbortSignal,
  ): Promise<void> {
    if (this.#server === undefined)
      throw new MeshError('MESH0604', 'this node does not serve network boot', {
        hints: ['enable it on one of its addresses: mesh-node --boot ADDRESS'],
      })
    if (machine.macs.length === 0)
      throw new MeshError('MESH0604', `no network card of ${machine.name} is known`, {
        hints: [`mesh machine add ${machine.name} --mac MAC`],
      })
    await this.#deps.obtain(image, signal)
    const files = await this.#images.make(image)
    const program = await described(await this.#deps.program(kind))
    await Promise.all([this.#server.serve({ ...machine, files, program }, signal), start()])
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#server?.[Symbol.asyncDispose]()
  }
}

async function described(path: string): Promise<StoredFile> {
  const { ref } = await hashFile(await realpath(path))
  return { path, sizeBytes: ref.size, sha256: ref.digest }
}
