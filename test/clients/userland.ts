/** Programs of a newer distribution (scripts/clients-userland.sh), with stores of their own and one shared directory. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { CLIENTS, lacks } from '../support/needs.ts'

/** Mounts are private, and gone with the last process. */
const ENTER = `
set -eu
root=$1 shared=$2 stores=$3; shift 3
mount --bind "$root" "$root"
for name in proc dev; do mount --rbind "/$name" "$root/$name"; done
mkdir -p "$root$shared" "$root/gnu" "$root/nix" "$root/var/guix" "$root/etc/guix"
mount --bind "$shared" "$root$shared"
for name in gnu nix var/guix etc/guix; do
  mkdir -p "$stores/$name"
  mount --bind "$stores/$name" "$root/$name"
done
cd "$root"
exec chroot . /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root "$@"
`

export class Userland {
  /** It has the same path on both sides. */
  readonly shared: string
  readonly #stores: string

  constructor(shared: string) {
    assert.equal(lacks('a userland with newer clients'), false)
    this.shared = shared
    this.#stores = join(shared, 'stores')
    mkdirSync(this.#stores)
  }

  /** The host directory that contains the Nix and Guix stores. */
  get stores(): string {
    return this.#stores
  }

  /** Runs a shell script in the userland and returns its exit code and output. */
  async run(
    script: string,
    env: Readonly<Record<string, string>> = {},
  ): Promise<{ code: number; stdout: string; stderr: string }> {
    const variables = Object.entries(env).map(([name, value]) => `${name}=${value}`)
    const args = ['-m', 'sh', '-c', ENTER, 'sh', CLIENTS, this.shared, this.#stores]
    const child = spawn('unshare', [...args, ...variables, 'sh', '-euc', script], {
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    const output = { stdout: '', stderr: '' }
    child.stdout.on('data', (bytes: Buffer) => (output.stdout += bytes.toString()))
    child.stderr.on('data', (bytes: Buffer) => (output.stderr += bytes.toString()))
    const code = await new Promise<number>((resolve, reject) => {
      child.once('error', reject)
      child.once('close', (status) => resolve(status ?? -1))
    })
    return { code, ...output }
  }
}
