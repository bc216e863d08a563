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
import { errorLines, toErrorReport } from '../../../base/error-report.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'
import { MeshError } from '../../../base/errors.ts'
import { NODEJS_BINARY_PATHS, type Arch } from '../../../install/installation.ts'
import type { MissingProgram } from '../../../wire/api/members.ts'
import { packSelfExtractingFile, singleFileOf } from '../../../install/single-file.ts'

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

  /** Returns the kinds of machines that this node cannot serve, each with the reason and the command that mends it. */
  async missing(): Promise<MissingProgram[]> {
    const all = Object.entries(ARCHES).map(([machine, arch]) => this.#lackOf(arch, machine))
    return (await Promise.all(all)).filter((lack) => lack !== undefined)
  }

  #givenFor(arch: Arch): string {
    return join(this.#directory, `mesh-linux-${arch}`)
  }

  /** Returns why the operator's file is not served; undefined if it is right. */
  async #flawOf(arch: Arch): Promise<string | undefined> {
    const path = this.#givenFor(arch)
    const given = await singleFileOf(path)
    if (given === undefined) return existsSync(path) ? `${path} is no single file of mesh` : ''
    return given.arch === arch && given.version === this.#version
      ? undefined
      : `${path} is mesh ${given.version} for ${given.arch}`
  }

  async #lackOf(arch: Arch, machine: string): Promise<MissingProgram | undefined> {
    const flaw = await this.#flawOf(arch)
    if (flaw === undefined || existsSync(join(this.#root, NODEJS_BINARY_PATHS[arch])))
      return undefined
    return {
      machine,
      reason: `the root has no mesh ${this.#version} for ${machine}${flaw === '' ? '' : `: ${flaw}`}`,
      command: `npm run package:file -- ${quoteIfNeeded(this.#givenFor(arch))} ${arch}`,
    }
  }

  async #fileFor(arch: Arch, machine: string): Promise<string> {
    if ((await this.#flawOf(arch)) === undefined) return this.#givenFor(arch)
    const lack = await this.#lackOf(arch, machine)
    if (lack !== undefined)
      throw new MeshError('MESH0601', lack.reason, {
        hints: [`run this at the root, in a checkout of that version: ${lack.command}`],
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

/** A program that only prints the error. The printed line runs what it downloads, and curl hides the body of a 404. */
export function scriptOfError(error: MeshError): string {
  const lines = errorLines(toErrorReport(error, {})).map(
    (line) => `printf '%s\\n' ${quoteIfNeeded(line)} >&2`,
  )
  return ['#!/bin/sh', ...lines, `exit ${error.exit}`, ''].join('\n')
}
