/** The files of a launcher: a copy of mesh-client.c, and beside it `.NAME.command`. A script would lose variables. */
import {
  copyFileSync,
  linkSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { shellQuote } from '../../base/quote.ts'
import { randomId, type Random } from '../../base/random.ts'
import { CLIENT, hasClient, MAIN } from '../../install/c-client.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'

export const MESH = join(import.meta.dirname, '../../../bin/mesh')
/** The lines of bin/mesh that save the environment. */
const SAVES_ENVIRONMENT = /^ {2}if \[ "\$\{MESH_ENVIRON[^]*?^ {2}fi$/m

/** An unchanged launcher keeps its modification time, which build tools may compare. */
export class LauncherWriter {
  readonly #random: Random
  /** The copy that all launchers are hard links to. Without the client, they are scripts. */
  readonly #program: string | undefined

  constructor({ random }: { readonly random: Random }, home: string) {
    this.#random = random
    if (!hasClient()) return
    this.#program = join(home, '.program')
    this.#write(this.#program, readFileSync(CLIENT), 0o755)
  }

  /** Without a compiler, the launcher takes it as its first argument. Returns `path`. */
  forCompiler(path: string, ...compiler: readonly string[]): string {
    if (this.#program === undefined) this.#write(path, Buffer.from(scriptOf(compiler)), 0o755)
    else this.#link(this.#program, path, [CLIENT, process.execPath, MAIN, 'cc', ...compiler])
    return path
  }

  /** Writes a launcher for a build tool, which hides the compilers' launchers from cmake: see `run_tool` in client/launcher.c. */
  forBuildTool(path: string, program: string): void {
    if (this.#program !== undefined)
      this.#link(this.#program, path, [CLIENT, process.execPath, MAIN, 'tool', program])
  }

  /** Returns `path`. */
  forText(path: string, text: string): string {
    this.#write(path, Buffer.from(text), 0o644)
    return path
  }

  #link(program: string, path: string, command: readonly string[]): void {
    const words = Buffer.from(command.map((word) => `${word}\0`).join(''))
    this.#write(join(dirname(path), `.${basename(path)}.command`), words, 0o644)
    if (statSync(path, { throwIfNoEntry: false })?.ino === statSync(program).ino) return
    this.#replace(path, (draft) => {
      try {
        linkSync(program, draft)
      } catch {
        // The file system has no hard links.
        copyFileSync(program, draft)
      }
    })
  }

  #write(path: string, bytes: Buffer, mode: number): void {
    if (ifAccessible(() => readFileSync(path))?.equals(bytes) === true) return
    this.#replace(path, (draft) => writeFileSync(draft, bytes, { mode }))
  }

  #replace(path: string, create: (draft: string) => void): void {
    const draft = `${path}.${randomId(this.#random, 'new')}`
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 })
    try {
      create(draft)
      renameSync(draft, path)
    } finally {
      rmSync(draft, { force: true })
    }
  }
}

const scriptOf = (compiler: readonly string[]): string => `#!/bin/sh
[ -x ${shellQuote(MESH)} ] || exec ${compiler.map(shellQuote).join(' ')} "$@"
${SAVES_ENVIRONMENT.exec(readFileSync(MESH, 'utf8'))?.[0] ?? ''}
exec ${[MESH, 'cc', ...compiler].map(shellQuote).join(' ')} "$@"
`
