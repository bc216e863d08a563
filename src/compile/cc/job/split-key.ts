/**
 * Decides which inputs of a compile count only if the compiler used them. An input is optional only if the trace or the
 * output shows every use of it. Files that the driver or the dynamic linker reads are therefore always in the key.
 */
import { basename } from 'node:path'
import { sha256 } from '../../../wire/core/digest.ts'
import type { FileNode } from '../../inputs/file-index.ts'
import { layerOf, type LayerEntry } from '../../job/derivation.ts'
import type { SplitKey } from '../../job/manifest.ts'
import type { Result } from '../../job/result.ts'
import { recordingOptionOf } from '../command/compile-command.ts'
import { mayRecordStyle } from './message-style.ts'
import type { Plan } from './plan.ts'
import { LOCALES, STYLE_VARIABLES } from './placer.ts'
import { isInside } from './relocation.ts'

/** The name of the optional input that holds the locale, the colours and the spelling of the compiler's path. */
const MESSAGE_STYLE = 'message style'
const PRECOMPILED = /\.[gp]ch(?:\/|$)|^-include-pch/

/** `filesUsedBy` verifies the trace of a result. Returns undefined if no input is optional. */
export function splitKeyOf(
  plan: Plan,
  filesUsedBy: (result: Result) => ReadonlySet<FileNode> | undefined,
): SplitKey | undefined {
  const { job, placed } = plan
  // A header that is missing on this machine may be found in a named image.
  if (job.images.length > 0) return undefined
  const optional = new Map<string, string>()
  const omitted = new Set<LayerEntry>()
  for (const node of optionalInputsOf(plan)) {
    const entry = placed.get(node)
    if (entry !== undefined) omitted.add(entry)
    if (entry?.kind === 'file') optional.set(entry.path, entry.digest)
  }
  const { locale = [], other = [] } = Object.groupBy(
    job.layers.flatMap(({ entries }) => entries.filter((entry) => !omitted.has(entry))),
    ({ path }) => (isInside(path, LOCALES) ? 'locale' : 'other'),
  )
  const [program = '', ...words] = job.words
  const style = [program, layerOf(locale).text, job.env['PATH'], plan.styles.own]
  optional.set(MESSAGE_STYLE, JSON.stringify(style))
  const fixed = {
    ...job,
    ownTracer: undefined,
    words: [basename(program), ...words],
    env: Object.entries(job.env).filter(([name]) => !STYLE_VARIABLES.includes(name)),
    layers: [
      plan.conditions,
      layerOf(other.toSorted((a, b) => (a.path < b.path ? -1 : Number(a.path > b.path)))).text,
    ],
  }
  return {
    fixed: sha256(JSON.stringify(fixed)),
    optional,
    usedBy(result) {
      const files = filesUsedBy(result)
      if (files === undefined) return undefined
      const names = Array.from(files, (file) => placed.get(file)?.path ?? '')
      if (showsStyle(plan, result)) names.push(MESSAGE_STYLE)
      return names.filter((name) => optional.has(name))
    },
  }
}

export const showsStyle = ({ command }: Plan, { stdout, stderr }: Result): boolean =>
  stdout.length + stderr.length > 0 ||
  mayRecordStyle(command) ||
  recordingOptionOf(command) !== undefined

export const optionalInputsOf = (plan: Plan): readonly FileNode[] =>
  plan.toolchain.isClang && usesPrecompiled(plan) ? [] : plan.inputs.optional

/** clang may check the headers of a precompiled header before its trace begins. */
const usesPrecompiled = ({ command, inputs }: Plan): boolean =>
  command.options.some((option) => PRECOMPILED.test(option)) ||
  inputs.nodes.values().some(({ path }) => PRECOMPILED.test(path))
