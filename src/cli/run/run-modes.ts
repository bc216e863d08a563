/** Carries the modes of files, which trees lack, to the command of `mesh run` and back. */
import { lstatSync, readdirSync, readFileSync, statSync, type Stats } from 'node:fs'
import { dirname, join } from 'node:path'
import { shellQuote } from '../../base/quote.ts'

/** Permission bits by path, relative to the working directory. */
export type Modes = ReadonlyMap<string, number>

/** Keeps one call of chmod below the kernel's limit for arguments. */
const CHMOD_CHARS_MAX = 30_000

/** Returns this process's umask in octal. `process.umask()` would change it for a moment. */
export const readUmask = (): string =>
  /^Umask:\s*(\d+)$/m.exec(readFileSync('/proc/self/status', 'utf8'))?.[1] ?? '022'

/** Returns the modes of the inputs and of their parents. The job's user owns the copies, and may always read them. */
export function readInputModes(
  cwd: string,
  inputs: readonly string[],
  omitted: readonly string[],
): Modes {
  const modes = new Map<string, number>()
  const add = (path: string, stat: Stats): void => {
    if (path !== '') modes.set(path, (stat.mode & 0o7777) | (stat.isDirectory() ? 0o500 : 0o400))
  }
  const visit = (path: string, stat: Stats | undefined): void => {
    if (stat === undefined || !(stat.isFile() || stat.isDirectory())) return
    add(path, stat)
    for (const name of stat.isDirectory() ? readdirSync(join(cwd, path)) : [])
      if (!omitted.includes(join(path, name)))
        visit(join(path, name), lstatSync(join(cwd, path, name), { throwIfNoEntry: false }))
  }
  for (const path of inputs) {
    visit(path, statSync(join(cwd, path)))
    for (let above = dirname(path); above !== '.'; above = dirname(above))
      add(above, statSync(join(cwd, above)))
  }
  return modes
}

/** Returns the shell commands that give the job's copies these modes; nothing if all have the usual ones. */
export function chmodScript(modes: Modes): string {
  const unusual = [...modes.keys()]
    .filter((path) => modes.get(path) !== 0o644 && modes.get(path) !== 0o755)
    .toSorted()
  const lines: string[] = []
  for (const [mode = 0, paths] of Map.groupBy(unusual, (path) => modes.get(path))) {
    let line = ''
    for (const [at, path] of paths.entries()) {
      line += ` ${shellQuote(`./${path}`)}`
      if (line.length < CHMOD_CHARS_MAX && at < paths.length - 1) continue
      // A file that has vanished or appeared since it was hashed is no reason to fail.
      lines.push(`chmod -f ${mode.toString(8)}${line}\n`)
      line = ''
    }
  }
  return lines.join('')
}

/** What the script of run-script.ts has seen after the command. */
export interface RunReport {
  /** The number of bytes of standard input that the command has left. */
  readonly unreadBytes: number | undefined
  /** The modes of the outputs. It lacks those that the job's tools could not list. */
  readonly modes: Modes
}

export function parseRunReport(text: string): RunReport {
  const [, unread] = /^ *(\d+)\n/.exec(text) ?? []
  // A path may contain line feeds, but never two slashes in a row.
  const records = text.slice(text.indexOf('\n') + 1).matchAll(/([0-7]{1,4}) \.\/([^]*?)\/\/\n/gy)
  return {
    unreadBytes: unread === undefined ? undefined : Number(unread),
    modes: new Map(records.map(([, mode = '', path = '']) => [path, Number.parseInt(mode, 8)])),
  }
}
