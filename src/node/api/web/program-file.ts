/**
 * `GET /install/MACHINE`: serves mesh as a single file to new machines; MACHINE is their `uname -m`. The file is built
 * from this installation on first request; an operator may add files for other architectures.
 */
import { execFile } from 'node:child_process'
import { createWriteStream, existsSync } from 'node:fs'
import { mkdir, rename, rm, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { promisify } from 'node:util'
import { MeshError } from '../../../base/errors.ts'
import { NODEJS_BINARY_PATHS, type Arch } from '../../../install/installation.ts'
import { packSelfExtractingFile } from '../../../install/single-file.ts'

export const INSTALL_PATH = '/install/'
/** Root directory of this installation; the relative path is the same from src/ and dist/. */
const ROOT = join(import.meta.dirname, '../../../..')
/** Script that builds the single-file program in a source checkout. */
const MAKER = 'scripts/single-file.ts'
const ARCHES: Readonly<Record<string, Arch>> = { x86_64: 'x64', aarch64: 'arm64' }

export interface MeshExecutablesOptions {
  readonly data: string
  readonly version: string
  /** The installation to pack; by default the running one. */
  readonly root?: string
}

export class MeshExecutables {
  readonly #directory: string
  readonly #version: string
  readonly #root: string
  readonly #making = new Map<Arch, Promise<string>>()
  readonly #made = new Map<Arch, string>()

  constructor({ data, version, root = ROOT }: MeshExecutablesOptions) {
    this.#directory = join(data, 'programs')
    this.#version = version
    this.#root = root
  }

  /** Returns the program file for an architecture. Throws MESH0601 if there is none. */
  async find(machine: string): Promise<{ readonly path: string; readonly sizeBytes: number }> {
    const arch = ARCHES[machine]
    if (arch === undefined)
      throw new MeshError('MESH0601', `there is no mesh for ${machine}`, {
        hints: [`machines: ${Object.keys(ARCHES).join(', ')}`],
      })
    const path = await this.#fileFor(arch, machine)
    return { path, sizeBytes: (await stat(path)).size }
  }

  async #fileFor(arch: Arch, machine: string): Promise<string> {
    const given = join(this.#directory, `mesh-linux-${arch}`)
    if (existsSync(given)) return given
    if (!existsSync(join(this.#root, NODEJS_BINARY_PATHS[arch])))
      throw new MeshError('MESH0601', `this node has no mesh for ${machine}`, {
        hints: [`put mesh-linux-${arch} into ${this.#directory} there`],
      })
    const made = this.#made.get(arch)
    if (made !== undefined && existsSync(made)) return made
    const making =
      this.#making.get(arch) ?? this.#make(arch).finally(() => this.#making.delete(arch))
    this.#making.set(arch, making)
    return making
  }

  /** Builds the program file. This is repeated after each restart, since the installation may have changed. */
  async #make(arch: Arch): Promise<string> {
    const made = join(this.#directory, `own-${arch}`)
    const draft = `${made}.new`
    await mkdir(this.#directory, { recursive: true })
    for (const path of [made, draft]) await rm(path, { force: true })
    if (existsSync(join(this.#root, 'dist/node/main.js'))) {
      const node = join(this.#root, NODEJS_BINARY_PATHS[arch])
      const file = await packSelfExtractingFile(this.#root, { arch, version: this.#version, node })
      await pipeline(file, createWriteStream(draft, { mode: 0o755 }))
    } else await promisify(execFile)(process.execPath, [join(this.#root, MAKER), draft, arch])
    await rename(draft, made)
    this.#made.set(arch, made)
    return made
  }
}
