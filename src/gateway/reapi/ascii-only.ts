/**
 * Bazel before 5.2 garbles text that is not ASCII: it sends "é" as "Ã©", and writes a result's "é" as one byte. Its
 * actions are refused if they have such text, since their outputs would differ from those of a local build.
 */
import { MeshError } from '../../base/errors.ts'
import type { TreeEntry } from '../../wire/core/tree.ts'

const SHOWN_CHARS_MAX = 200

/** A self-built Bazel, such as Debian's, may report no version, and then counts as old. */
export function isAsciiOnlyClient(tool: string, version: string): boolean {
  const [, major = 0, minor = 0] = (/^(\d+)\.(\d+)/.exec(version) ?? []).map(Number)
  return tool === 'bazel' && (major - 5 || minor - 2) < 0
}

export const isNotAscii = (text: string): boolean => /\P{ASCII}/u.test(text)

export const textsOf = ({ name, entry }: TreeEntry): string[] =>
  entry.kind === 'symlink' ? [name, entry.target] : [name]

/** Throws MESH0210 unless all texts are ASCII. */
export function checkAscii(texts: readonly string[]): void {
  const text = texts.find(isNotAscii)
  if (text === undefined) return
  const shown = JSON.stringify(text.slice(0, SHOWN_CHARS_MAX).toWellFormed())
  throw new MeshError(
    'MESH0210',
    `the action has text that is not ASCII, which Bazel before 5.2 garbles: ${shown}; upgrade Bazel, or tag the target no-remote`,
  )
}
