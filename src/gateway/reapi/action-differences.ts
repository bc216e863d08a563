/** Names what differs between two runs of one action, given their derivations. */
import { formatTruncatedList, plural } from '../../base/units.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { sameEntry, type Entry, type Tree } from '../../wire/core/tree.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { ACTION_DIGEST_ENV_VAR } from '../../wire/jobs/remote-action.ts'
import { Redactor } from '../../base/credentials.ts'

const NAMED_MAX = 5
const WORD_CHARS_MAX = 200
/** The walk of two input trees ends after this many differences. */
const PATHS_MAX = 50

interface Comparison {
  /** If false, the reasons name nothing that only the earlier run has. */
  readonly mayReadEarlier: boolean
  /** Reads a directory of the tree `root`. */
  readonly readTree: (ref: BlobRef, root: BlobRef) => Promise<Tree>
}

type Changes = Record<'changed' | 'added' | 'removed', string[]>

/** Splits the arguments of the script in action-script.ts. */
export function splitAction({ args, inputs: { declared } }: Derivation): {
  outputs: string[]
  variables: Map<string, string>
  command: string[]
} {
  const [, , , , count, ...rest] = args
  const words = rest.slice(Number(count))
  const start = words.findIndex((word) => !word.includes('='))
  return {
    outputs: declared === undefined ? rest.slice(0, Number(count)) : [JSON.stringify(declared)],
    variables: new Map(
      words.slice(0, start).map((word) => [word.slice(0, word.indexOf('=')), word]),
    ),
    command: words.slice(start),
  }
}

export async function differencesOf(
  before: Derivation,
  now: Derivation,
  how: Comparison,
): Promise<string[]> {
  const differs = (field: (one: Derivation) => unknown): boolean =>
    JSON.stringify(field(before)) !== JSON.stringify(field(now))
  const inputs = await inputChanges(before, now, how).then(
    (changes) => describe('input', changes, how),
    () => ['inputs changed, but no reachable node has their list'],
  )
  const reasons = [
    ...(differs((one) => one.inputs['command'])
      ? ['the command changed; it is too long to compare']
      : commandChanges(before, now, how)),
    ...inputs,
    ...(differs(({ image }) => image) ? ['the container image changed'] : []),
    ...(differs(({ system, needs, network, vm }) => [system, needs, network, vm])
      ? ['exec_properties changed']
      : []),
    ...(differs(({ run }) => run.timeoutMs) ? ['the timeout changed'] : []),
  ]
  if (reasons.length > 0 || !differs(({ env }) => env[ACTION_DIGEST_ENV_VAR])) return reasons
  return ['its outputs, working directory, salt or exec_properties changed']
}

const clipped = (text: string): string =>
  text.length > WORD_CHARS_MAX ? `${text.slice(0, WORD_CHARS_MAX).toWellFormed()}…` : text

function describe(
  noun: string,
  changes: Partial<Changes>,
  { mayReadEarlier }: Comparison,
): string[] {
  return Object.entries(changes).flatMap(([verb, names]) => {
    if (names.length === 0) return []
    if (verb === 'removed' && !mayReadEarlier) return `${plural(names.length, noun)} removed`
    return `${noun}${names.length > 1 ? 's' : ''} ${verb}: ${formatTruncatedList(names, NAMED_MAX)}`
  })
}

function commandChanges(before: Derivation, now: Derivation, how: Comparison): string[] {
  const [old, current] = [splitAction(before), splitAction(now)]
  // A word that is removed because it is another user's secret would confirm a guess.
  const redactor = new Redactor().learn(
    how.mayReadEarlier ? [...now.args, ...before.args] : now.args,
  )
  const shown = (word: string): string => clipped(redactor.word(word))
  const variables: Changes = {
    changed: [],
    added: [],
    removed: [...old.variables.keys()].filter((name) => !current.variables.has(name)),
  }
  for (const [name, word] of current.variables) {
    const was = old.variables.get(name)
    if (was === undefined) variables.added.push(shown(word))
    else if (was !== word)
      variables.changed.push(
        how.mayReadEarlier
          ? `${shown(word)} (was ${shown(was).slice(name.length + 1)})`
          : shown(word),
      )
  }
  return [
    ...describe('variable', variables, how),
    ...argumentChanges(old.command, current.command, how, redactor),
  ]
}

function argumentChanges(
  old: readonly string[],
  current: readonly string[],
  how: Comparison,
  redactor: Redactor,
): string[] {
  if (old.join('\0') === current.join('\0')) return []
  const onlyIn = (words: readonly string[], others: readonly string[]): string[] => {
    const known = new Set(others)
    return redactor
      .words(words)
      .filter((_, at) => !known.has(words[at] ?? ''))
      .map(clipped)
  }
  // Comparing sets would let one action test thousands of guesses about another user's command.
  const reasons = how.mayReadEarlier
    ? describe('argument', { added: onlyIn(current, old), removed: onlyIn(old, current) }, how)
    : []
  if (reasons.length > 0) return reasons
  const first = redactor.words(current).find((_, at) => current[at] !== old[at])
  return [
    first === undefined
      ? 'the last arguments were removed'
      : `the first argument that differs: ${clipped(first)}`,
  ]
}

async function inputChanges(
  before: Derivation,
  now: Derivation,
  { readTree }: Comparison,
): Promise<Changes> {
  const changes: Changes = { changed: [], added: [], removed: [] }
  const [oldRoot, newRoot] = [before, now].map(({ inputs: { inputs } }) =>
    inputs?.kind === 'entry' ? inputs.entry : undefined,
  )
  if (oldRoot?.kind !== 'dir' || newRoot?.kind !== 'dir' || sameEntry(oldRoot, newRoot))
    return changes
  const list = async (ref: BlobRef, root: BlobRef): Promise<Map<string, Entry>> =>
    new Map((await readTree(ref, root)).map(({ name, entry }) => [name, entry]))
  let count = 0
  const compare = async (
    path: string,
    old: Entry | undefined,
    current: Entry | undefined,
  ): Promise<void> => {
    if (count >= PATHS_MAX || (old && current && sameEntry(old, current))) return
    if (old?.kind === 'dir' && current?.kind === 'dir') {
      const [was, is] = await Promise.all([list(old, oldRoot), list(current, newRoot)])
      for (const name of new Set([...is.keys(), ...was.keys()]))
        await compare(path === '' ? name : `${path}/${name}`, was.get(name), is.get(name))
      return
    }
    count += 1
    changes[old === undefined ? 'added' : current === undefined ? 'removed' : 'changed'].push(
      (current ?? old)?.kind === 'dir' ? `${path}/` : path,
    )
  }
  const [was, is] = await Promise.all([list(oldRoot, oldRoot), list(newRoot, newRoot)])
  await compare('', was.get('work'), is.get('work'))
  return changes
}
