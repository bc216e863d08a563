/** Nix as Debian has it, with a store of its own, and graphs that need no network: their only tool is busybox. */
import assert from 'node:assert/strict'
import { spawn, spawnSync, type ChildProcess } from 'node:child_process'
import { copyFileSync, mkdirSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { TestContext } from 'node:test'
import { lacks } from '../../support/needs.ts'

interface Ran {
  readonly code: number
  readonly stdout: string
  readonly stderr: string
}

export class Nix {
  readonly directory: string
  /** The path prefix of `/nix/store`. */
  readonly root: string
  readonly #config: string

  constructor(directory: string, settings: Readonly<Record<string, string>> = {}) {
    this.directory = directory
    this.root = join(directory, 'root')
    mkdirSync(join(directory, 'bb/bin'), { recursive: true })
    mkdirSync(join(directory, 'home'), { recursive: true })
    copyFileSync('/bin/busybox', join(directory, 'bb/bin/busybox'))
    for (const name of readdirSync(import.meta.dirname))
      if (name.endsWith('.nix'))
        copyFileSync(join(import.meta.dirname, name), join(directory, name))
    const all = {
      'experimental-features': 'nix-command',
      // Without it each command waits for the public cache.
      substituters: '',
      substitute: 'false',
      sandbox: 'true',
      cores: '1',
      ...settings,
    }
    this.#config = Object.entries(all)
      .map(([name, value]) => `${name} = ${value}`)
      .join('\n')
  }

  /** Runs a program of Nix on this store. */
  run(...line: Parameters<Nix['start']>): Promise<Ran> {
    return this.start(...line).ended
  }

  /** What it prints so far is in `output`. */
  start(
    program: string,
    args: readonly string[],
    env: Readonly<Record<string, string>> = {},
  ): { child: ChildProcess; output: Omit<Ran, 'code'>; ended: Promise<Ran> } {
    const child = spawn(program, args, {
      cwd: this.directory,
      env: {
        PATH: process.env['PATH'],
        HOME: join(this.directory, 'home'),
        NIX_REMOTE: `local?root=${this.root}`,
        NIX_CONFIG: this.#config,
        ...env,
      },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    const output = { stdout: '', stderr: '' }
    child.stdout.on('data', (bytes: Buffer) => (output.stdout += bytes.toString()))
    child.stderr.on('data', (bytes: Buffer) => (output.stderr += bytes.toString()))
    const ended = new Promise<Ran>((resolve, reject) => {
      child.once('error', reject)
      child.once('close', (code) => resolve({ code: code ?? -1, ...output }))
    })
    return { child, output, ended }
  }

  /** Runs a program that must succeed, and returns its output lines. */
  async lines(program: string, ...args: readonly string[]): Promise<string[]> {
    const { code, stdout, stderr } = await this.run(program, args)
    assert.equal(code, 0, stderr)
    return stdout.trim().split('\n')
  }

  /** The derivations of a file beside this one, by the names of its attributes. */
  async instantiate(file: string, ...args: readonly string[]): Promise<Map<string, string>> {
    const text = readFileSync(join(import.meta.dirname, file), 'utf8')
    const names = [...text.slice(text.indexOf('{\n')).matchAll(/^ {2}(\w+) = /gm)].map(
      ([, name = '']) => name,
    )
    const paths = await this.lines(
      'nix-instantiate',
      file,
      ...args,
      ...names.flatMap((name) => ['-A', name]),
    )
    return new Map(names.map((name, at) => [name, paths[at] ?? '']))
  }

  /** Returns the hash and references that Nix has recorded for a store path. */
  async known(path: string): Promise<{ readonly hash: string; readonly references: string[] }> {
    const [json = ''] = await this.lines('nix', 'path-info', '--json', path)
    const [{ narHash, references }] = JSON.parse(json)
    return {
      hash: Buffer.from(narHash.slice('sha256-'.length), 'base64').toString('hex'),
      references,
    }
  }
}

/** Opens a Nix store. Skips the test and returns undefined if Nix is unavailable. */
export function openNix(
  t: TestContext,
  directory: string,
  settings?: Readonly<Record<string, string>>,
): Nix | undefined {
  const reason = lacksNix()
  if (reason === false) return new Nix(directory, settings)
  t.skip(reason)
  return undefined
}

/** Returns why Nix cannot build here, or false if it can. */
export function lacksNix(): string | false {
  return (
    lacks('nix-build', '/bin/busybox', 'xz', 'unshare', 'the build users of Nix') ||
    (spawnSync('unshare', ['-m', 'true']).status !== 0 && 'no mount namespace can be made here')
  )
}

/** Sends SIGINT until Nix exits. Nix can miss a signal that arrives just before it starts to wait for its builders. */
export function interrupt(nix: ChildProcess): void {
  if (!nix.kill('SIGINT')) return
  const timer = setInterval(() => nix.kill('SIGINT'), 2_000)
  nix.once('exit', () => clearInterval(timer))
}
