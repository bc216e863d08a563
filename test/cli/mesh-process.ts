/** Runs `mesh` as its users do, in a directory of its own. */
import { spawn, type ChildProcess } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { runClient } from '../support/hosted-programs.ts'
import { MESH } from '../support/programs.ts'

const COMPILED = process.env['NODE_COMPILE_CACHE']

export interface Ended {
  readonly code: number
  readonly stdout: string
  readonly stderr: string
  readonly stdoutBytes: Buffer
}

/** Commands whose own processes write where theirs does, or are a hundred: a big process starts them slowly. */
const STARTERS = new Set(['shell', 'jobserver', 'capture'])

function endedOf(code: number, out: readonly Uint8Array[], err: readonly Uint8Array[]): Ended {
  const stdoutBytes = Buffer.concat(out)
  return {
    code,
    stdout: stdoutBytes.toString(),
    stderr: Buffer.concat(err).toString(),
    stdoutBytes,
  }
}

export class Workplace implements Disposable {
  readonly directory = mkdtempSync(join(tmpdir(), 'mesh-work-'))
  readonly env: Record<string, string>
  /** A program, with its first arguments, that the client is started by. */
  launcher: readonly string[] = []

  constructor(env: Readonly<Record<string, string>> = {}) {
    this.env = {
      PATH: process.env['PATH'] ?? '/usr/bin:/bin',
      TZ: 'UTC',
      HOME: this.directory,
      XDG_DATA_HOME: join(this.directory, 'data'),
      LANG: 'C.UTF-8',
      // Nothing outlives the test.
      MESH_WARM: '0',
      // Otherwise the load of this machine would decide where a compile runs.
      MESH_CC_LOCAL_CPUS: '0',
      // Without it each client compiles all that it loads, since nothing is kept below this home.
      ...(COMPILED === undefined ? {} : { NODE_COMPILE_CACHE: COMPILED }),
      ...env,
    }
  }

  write(path: string, text: string | Uint8Array, mode = 0o644): string {
    const full = join(this.directory, path)
    mkdirSync(dirname(full), { recursive: true })
    writeFileSync(full, text, { mode })
    return full
  }

  start(...args: readonly string[]): { child: ChildProcess; ended: Promise<Ended> } {
    const [program = MESH, ...rest] = [...this.launcher, MESH, ...args]
    const child = spawn(program, rest, {
      cwd: this.directory,
      env: this.env,
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    const out: Buffer[] = []
    const err: Buffer[] = []
    child.stdout.on('data', (bytes: Buffer) => out.push(bytes))
    child.stderr.on('data', (bytes: Buffer) => err.push(bytes))
    const ended = new Promise<Ended>((done, fail) => {
      child.on('error', fail)
      child.on('close', (code) => done(endedOf(code ?? -1, out, err)))
    })
    return { child, ended }
  }

  /** As `start`, but in a process that is there already, which saves half a second of processor time. */
  async mesh(...args: readonly string[]): Promise<Ended> {
    if (this.launcher.length > 0 || args.some((arg) => STARTERS.has(arg)))
      return this.start(...args).ended
    const line = { argv: args, env: this.env, cwd: this.directory }
    const { code, stdout, stderr } = await runClient(line)
    return endedOf(code, [stdout], [stderr])
  }

  [Symbol.dispose](): void {
    rmSync(this.directory, { recursive: true, force: true })
  }
}
