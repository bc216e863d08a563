/** `mesh completion`: prints a shell's completion script, and computes completions for that script. */
import { ERRORS, MeshError } from '../../base/errors.ts'
import { expandHome } from '../../base/home-path.ts'
import { Arguments, type CommandHandler } from '../../client/invocation/command.ts'
import { printLines, type Context } from '../../client/invocation/context.ts'
import { printableLine } from '../../client/text/style.ts'
import { TOPICS } from '../help/topics.ts'
import {
  completionChoicesOf,
  isPlaceholder,
  type CommandTable,
  type CompletionChoices,
} from './choices.ts'
import type { CompletionItem } from './placeholder-completers.ts'
import { COMPLETION_SCRIPTS } from './scripts.ts'

const FILES = ['FILE', 'PATH', 'DIR', 'ARG']
const PROGRAMS = ['CMD', 'COMPILER', 'TOOL']

export function createCompletionCommand(table: CommandTable): CommandHandler {
  return async (context, args) => {
    const [shell = '', ...words] = args.operands
    if (shell === 'words') {
      await printLines(context.stdout, await answerTo(context, table, words))
      return 0
    }
    if (words.length > 0)
      throw new MeshError('MESH0002', `mesh completion ${shell} takes nothing else`)
    const script = COMPLETION_SCRIPTS.get(shell)
    if (script === undefined)
      throw new MeshError('MESH0002', `mesh completion ${shell}: expected bash, zsh or fish`)
    await context.stdout.write(script)
    return 0
  }
}

/** Returns the completions in the line format described in scripts.ts. */
async function answerTo(
  context: Context,
  table: CommandTable,
  words: readonly string[],
): Promise<string[]> {
  const word = words.at(-1) ?? ''
  const expected = completionChoicesOf(table, words)
  const { choices, before } = expected
  if (choices.some((choice) => PROGRAMS.includes(choice))) return ['programs']
  // If both a file and a request are allowed, the prefix `r-` selects requests.
  const isRequest = choices.includes('REQUEST') && word.startsWith('r-')
  if (!isRequest && choices.some((choice) => FILES.includes(choice))) return ['files']
  const rows = [
    ...choices.flatMap((choice) => rowsOf(choice, expected)),
    ...(await askNode(context, expected)),
  ]
  const found = [...new Map(rows)].filter(([one]) => (before + one).startsWith(word))
  return [
    'words',
    ...found.map(([one, text]) => `${printableLine(before + one)}\t${printableLine(text)}`),
  ]
}

/** Returns the static completions for a choice, which need no node. */
function rowsOf(choice: string, { texts }: CompletionChoices): CompletionItem[] {
  if (choice === 'CODE') return Object.entries(ERRORS).map(([code, { title }]) => [code, title])
  if (choice === 'TOPIC') return Object.entries(TOPICS).map(([topic, { title }]) => [topic, title])
  return isPlaceholder(choice) ? [] : [[choice, texts?.get(choice) ?? '']]
}

/** Fetches completions from the node that the command line selects. Returns none on failure. */
async function askNode(
  context: Context,
  { choices, globals }: CompletionChoices,
): Promise<CompletionItem[]> {
  if (!choices.some(isPlaceholder)) return []
  const { PLACEHOLDER_COMPLETERS } = await import('./placeholder-completers.ts')
  const questions = [...new Set(choices)]
    .filter(isPlaceholder)
    .flatMap((choice) => PLACEHOLDER_COMPLETERS[choice] ?? [])
  if (questions.length === 0) return []
  const { openClient } = await import('../../client/api/client.ts')
  // The shell has not replaced ~ yet.
  const home = context.env['HOME'] ?? '~'
  const values = [...globals].map(([name, value]) => [name, [expandHome(value, home)]] as const)
  try {
    using client = await openClient(context, new Arguments(new Map(values), []))
    return (await Promise.all(questions.map((ask) => ask(client)))).flat()
  } catch (error) {
    if (error instanceof MeshError) return []
    throw error
  }
}
