/** The derivations of contents.nix, in stores of their own, and what a mesh has of them. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseNarInfo } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import type { Daemon, Desk } from '../meshes.ts'
import type { Nix } from './nix.ts'

export class Contents {
  readonly nix: Nix
  readonly #tag: string

  constructor(nix: Nix, tag: string) {
    this.nix = nix
    this.#tag = tag
  }

  async drv(name: string): Promise<string> {
    const args = ['contents.nix', '--argstr', 'tag', this.#tag, '-A', name]
    return (await this.nix.lines('nix-instantiate', ...args)).join()
  }

  async path(name: string, output = 'out'): Promise<string> {
    return (
      await this.nix.lines('nix-store', '-q', '--binding', output, await this.drv(name))
    ).join()
  }

  /** Builds in the local store, and returns the text of the output. */
  async build(name: string): Promise<string> {
    await this.nix.lines(
      'nix-store',
      '-r',
      '--option',
      'system-features',
      'gate',
      await this.drv(name),
    )
    return readFileSync(this.nix.root + (await this.path(name)), 'utf8')
  }

  async submit(desk: Desk, name: string, ...args: string[]): ReturnType<Desk['mesh']> {
    const out = `${this.#tag}-${name}`
    return desk.mesh('submit', this.nix.root + (await this.drv(name)), '--json', '-o', out, ...args)
  }

  /** Builds on the mesh, and returns the lines of the output. */
  async lines(desk: Desk, name: string): Promise<string[]> {
    const { code, stdout, stderr } = await this.submit(desk, name)
    assert.equal(code, 0, stdout + stderr)
    const out = `${this.#tag}-${name}`
    return desk.read(join(out, out)).trimEnd().split('\n')
  }
}

/** Returns the NAR hash with which the node serves a path, after it has downloaded the archive. */
export async function servedBy({ file }: Daemon, path: string): Promise<string | undefined> {
  const response = await fetch(`${file.http}/nix/${hashPartOfPath(path)}.narinfo`)
  const info = parseNarInfo(await response.text())
  if (response.status === 404 || info === undefined) return undefined
  const archive = await fetch(`${file.http}/nix/${info.url}`)
  assert.equal(archive.status, 200, path)
  assert((await archive.bytes()).byteLength > 0)
  return info.nar.sha256
}
