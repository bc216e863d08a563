/** The outputs of rustc: its notices about them, its dep-info file, and their paths here and in a job. Pure. */
import { basename, dirname } from 'node:path'
import * as z from 'zod'
import type { Result } from '../../job/result.ts'
import type { RustPlan } from './plan.ts'
import { FIXED_PREFIX, FIXED_TARGET } from './relocation.ts'

const NOTICE =
  /^(\{(?:"\$message_type":"artifact",)?"artifact":)("(?:[^"\\\n]|\\["\\t])*")(,"emit":"[\w-]+"\}\n)/gm
const METADATA_NOTICE_END = '.rmeta","emit":"metadata"}\n'
const VARIABLE_LINE = /^# env-dep:([^=\n]+)(?:=(.*))?$/gm

const unquoted = (json: string): string => z.string().parse(JSON.parse(json))

/** Returns the files that rustc has announced on its standard error. */
export const announcedIn = (stderr: Buffer): string[] =>
  [...stderr.toString().matchAll(NOTICE)].map((match) => unquoted(match[2] ?? ''))

export const diagnosticsIn = (stderr: Buffer): string => stderr.toString().replaceAll(NOTICE, '')

/** Returns the number of bytes up to the end of the notice about the metadata, or 0. */
export function metadataNoticeEnd(stderr: Buffer): number {
  const at = stderr.indexOf(METADATA_NOTICE_END)
  return at < 0 ? 0 : at + METADATA_NOTICE_END.length
}

/** Whether rustc would write this file. Names from a worker are not trusted. */
export const isOutput = ({ command: { outDirectory, stem } }: RustPlan, path: string): boolean =>
  dirname(path) === outDirectory &&
  [stem, `lib${stem}`].includes(basename(path).replace(/\.\w+$/, ''))

/** Returns the variables of `env!` and `option_env!`. */
export function variablesInDepInfo({ command }: RustPlan, { files }: Result): string[] {
  const [, bytes = ''] = files.entries().find(([path]) => path.endsWith(`/${command.stem}.d`)) ?? []
  return [...bytes.toString().matchAll(VARIABLE_LINE)].map(([, name = '']) => name)
}

/** Rewrites the paths of a result. Returns undefined if it would then differ from a compile at the new place. */
export function moved(
  { relocation }: RustPlan,
  result: Result,
  to: 'here' | 'job',
): Result | undefined {
  const stderr = result.stderr.toString()
  const diagnostics = diagnosticsIn(result.stderr)
  if (relocation.roots.length === 0) return result
  const move = to === 'here' ? relocation.toHere : relocation.toJob
  const prefixes = to === 'here' ? [FIXED_PREFIX] : relocation.roots.map(([here]) => here)
  const namesOldPlace = (bytes: Buffer | string): boolean =>
    prefixes.some((one) => bytes.includes(one))
  if (namesOldPlace(diagnostics) || namesOldPlace(result.stdout) || stderr.includes('\uFFFD'))
    return undefined
  const files = new Map<string, Buffer>()
  for (const [path, bytes] of result.files) {
    if (path.endsWith('.d')) {
      const [before, after] = [bytes.toString(), moveDepInfo(bytes.toString(), move)]
      // Each source has an empty rule. rustc hashes the names of sources, even where it does not store them.
      const rules = (to === 'here' ? before : after).split('\n')
      if (rules.some((line) => line.startsWith(FIXED_TARGET) && line.endsWith(':')))
        return undefined
      files.set(move(path), Buffer.from(after))
    } else if (namesOldPlace(bytes)) return undefined
    else files.set(move(path), bytes)
  }
  const moveNotice = (_: string, head: string, path: string, tail: string): string =>
    head + JSON.stringify(move(unquoted(path))) + tail
  return {
    files,
    stdout: result.stdout,
    stderr: Buffer.from(stderr.replaceAll(NOTICE, moveNotice)),
    trace:
      to === 'here'
        ? result.trace
        : Buffer.from(result.trace.toString().replaceAll(/(?<=^m?.)\/.*/gm, move)),
  }
}

/** rustc escapes spaces in the names of sources, but neither in those of outputs nor in variables. */
function moveDepInfo(text: string, move: (path: string) => string): string {
  const moveSources = (list: string): string =>
    list.replaceAll(/(?:\\ |\S)+/g, (path) =>
      move(path.replaceAll('\\ ', ' ')).replaceAll(' ', '\\ '),
    )
  return text.replaceAll(/^.+/gm, (line) => {
    if (line.startsWith('#')) return line.replace(/(?<==).*/, move)
    const colon = line.indexOf(': ')
    return colon < 0
      ? moveSources(line)
      : move(line.slice(0, colon)) + moveSources(line.slice(colon))
  })
}
