/** A builder of Nix talks to its daemon in log lines that begin with `@nix `. nixpkgs writes one for each phase. */
import { isObject } from '../encoding/structured-json.ts'

const PREFIX = '@nix '

export type BuilderLine =
  | { readonly kind: 'text'; readonly text: string }
  | { readonly kind: 'phase'; readonly phase: string }
  /** A message with nothing to show, such as the progress of a download. */
  | { readonly kind: 'silent' }

/** A malformed message is ordinary text, as in Nix. */
export function parseBuilderLine(line: string): BuilderLine {
  const message = line.startsWith(PREFIX) ? messageIn(line.slice(PREFIX.length)) : undefined
  return message ?? { kind: 'text', text: line }
}

function messageIn(json: string): BuilderLine | undefined {
  let message: unknown
  try {
    message = JSON.parse(json)
  } catch {
    return undefined
  }
  if (!isObject(message)) return undefined
  const { action, phase, msg } = message
  if (action === 'setPhase') return typeof phase === 'string' ? { kind: 'phase', phase } : undefined
  if (action === 'msg') return typeof msg === 'string' ? { kind: 'text', text: msg } : undefined
  return typeof action === 'string' ? { kind: 'silent' } : undefined
}

/** Returns the lines that Nix would print. */
export const shownLinesOf = (lines: readonly string[]): string[] =>
  lines.map(parseBuilderLine).flatMap((line) => (line.kind === 'text' ? [line.text] : []))
