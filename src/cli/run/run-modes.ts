/** Carries the modes of files, which trees lack, to the command of `mesh run` and back. */
import { lstatSync, readdirSync, statSync, type Stats } from 'node:fs'
import { dirname, join } from 'node:path'
import { shellQuote } from '../../base/quote.ts'
import { fieldIn, statusOf } from '../../proc/proc-fields.ts'

/** Permission bits by path, relative to the working directory. */
export type Modes = ReadonlyMap<string, number>

/** The sent files and directories by path, with their parents. */
export type InputStats = ReadonlyMap<string, Stats>

/** Keeps one call below the kernel's limit for arguments. */
const CALL_CHARS_MAX = 30_000

/** Returns this process's umask in octal. `process.umask()` would change it for a moment. */
export const readUmask = (): string => fieldIn(statusOf('self'), 'Umask') ?? '022'

export function readInputStats(
  cwd: string,
  inputs: readonly string[],
  { omitted, links }: Record<'omitted' | 'links', readonly string[]>,
): InputStats {
  const stats = new Map<string, Stats>()
  const add = (path: string, stat: Stats): void => {
    if (path !== '') stats.set(path, stat)
  }
  const visit = (path: string, stat: Stats | undefined): void => {
    if (stat === undefined || !(stat.isFile() || stat.isDirectory())) return
    add(path, stat)
    for (const name of stat.isDirectory() ? readdirSync(join(cwd, path)) : [])
      if (!omitted.includes(join(path, name)))
        visit(join(path, name), lstatSync(join(cwd, path, name), { throwIfNoEntry: false }))
  }
  for (const path of inputs) {
    if (!links.includes(path)) visit(path, statSync(join(cwd, path)))
    for (let above = dirname(path); above !== '.'; above = dirname(above))
      add(above, statSync(join(cwd, above)))
  }
  return stats
}

/** The job's user owns the copies, and may always read them. */
export const modesOf = (stats: InputStats): Modes =>
  new Map(
    stats
      .entries()
      .map(([path, stat]) => [path, (stat.mode & 0o7777) | (stat.isDirectory() ? 0o500 : 0o400)]),
  )

/** Returns the lines that run a shell command on all paths. */
export function callsOn(command: string, paths: readonly string[]): string {
  const lines: string[] = []
  let line = ''
  for (const [at, path] of paths.entries()) {
    line += ` ${shellQuote(`./${path}`)}`
    if (line.length < CALL_CHARS_MAX && at < paths.length - 1) continue
    lines.push(`${command}${line}\n`)
    line = ''
  }
  return lines.join('')
}

/** Returns the shell commands that give the job's copies these modes; nothing if all have the usual ones. */
export function chmodScript(modes: Modes): string {
  const unusual = [...modes.keys()]
    .filter((path) => modes.get(path) !== 0o644 && modes.get(path) !== 0o755)
    .toSorted()
  // A file that has vanished or appeared since it was hashed is no reason to fail.
  return [...Map.groupBy(unusual, (path) => modes.get(path))]
    .map(([mode = 0, paths]) => callsOn(`chmod -f ${mode.toString(8)}`, paths))
    .join('')
}

/** The report that the job's script (run-script.ts) writes after the command has ended. */
export interface RunReport {
  /** The number of bytes of standard input that the command has left. */
  readonly unreadBytes: number | undefined
  /** The modes of the outputs. It lacks those that the job's tools could not list. */
  readonly modes: Modes
  /** The output files that the command has written or touched, if an output existed before. */
  readonly touched: ReadonlySet<string>
  /** The outputs with several hard links that it has not replaced by other files. */
  readonly inPlace: ReadonlySet<string>
}

export function parseRunReport(text: string): RunReport {
  const [, unread] = /^ *(\d+)\n/.exec(text) ?? []
  // A path may contain line feeds, but never two slashes in a row.
  const records = text
    .slice(text.indexOf('\n') + 1)
    .matchAll(/([0-7]{1,4}) (new |same |)\.\/([^]*?)\/\/\n/gy)
  const [modes, touched, inPlace] = [
    new Map<string, number>(),
    new Set<string>(),
    new Set<string>(),
  ]
  for (const [, mode = '', mark, path = ''] of records)
    if (mark === '') modes.set(path, Number.parseInt(mode, 8))
    else (mark === 'new ' ? touched : inPlace).add(path)
  return { unreadBytes: unread === undefined ? undefined : Number(unread), modes, touched, inPlace }
}
