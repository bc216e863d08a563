/** Formats the last line of a log, which says why the attempt ended, from its outcome. A successful build has none. */
import { cidOf } from '../../wire/core/digest.ts'
import type { AttemptOutcome } from '../../wire/work/work-messages.ts'

/** Returns the line without a newline, or undefined on success. `reason` is why the attempt was cancelled. */
export function outcomeLogLine(outcome: AttemptOutcome, reason?: string): string | undefined {
  const text = textOf(outcome, reason)
  // Messages may quote multi-line text from builds and file system errors.
  return text?.replaceAll(/\s*[\r\n]+\s*/g, '; ').slice(0, LINE_CHARS_MAX)
}

const LINE_CHARS_MAX = 8_192

function textOf(outcome: AttemptOutcome, reason: string | undefined): string | undefined {
  switch (outcome.kind) {
    case 'built':
      return undefined
    case 'failed':
      return `failed: ${outcome.message} (${outcome.code})${keptText(outcome.kept)}`
    case 'missing':
      return `not begun: ${outcome.message} (MESH0501)`
    case 'infrastructure':
      return `broken off: ${outcome.message} (${outcome.code}): this says nothing about the build`
    case 'cancelled':
      return outcome.isHandedBack === true
        ? 'handed back: the node is stopping (MESH0108)'
        : `cancelled: ${reason ?? 'the root has stopped it'} (MESH0304)`
    case 'refused':
      return `refused: ${outcome.reason}`
    case 'returned':
      return `given back: ${outcome.message}`
  }
}

function keptText(kept: Extract<AttemptOutcome, { kind: 'failed' }>['kept']): string {
  return kept === undefined || kept.kind === 'symlink'
    ? ''
    : `; what it left is kept: mesh get ${cidOf(kept.digest, 'object')} -o DIR`
}
