/** The advice for a job that needs a sandbox or an image, on a node that has none. */
import { BUILDS_PROPERTY } from '../../wire/machines/machine-fact.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** The isolation shown for a node that has no sandbox, and whose owner has not opened it to other users. */
export const OWN_USER_ONLY_LABEL = 'host, only for its own user'
export const HOW_TO_OPEN_HOST = 'mesh-node --isolation host'

const SENTENCE_END = /\. (?=[A-Z])/

/** Returns the reason and the remedies, one per line. `want` and `have` are those of the failed isolation check. */
export function sandboxHints(
  { record: { name }, facts = [], bundle }: NodeEntry,
  { want, have }: { readonly want: string; readonly have: string },
): string[] {
  const why = facts.find((fact) => fact.name === BUILDS_PROPERTY)?.how
  if (have === OWN_USER_ONLY_LABEL)
    return [
      ...(why === undefined ? [] : `${name}: ${why}`.split(SENTENCE_END)),
      `The owner of ${bundle === undefined ? name : `a worker at or below ${name}`} can let all members run jobs with the rights of the node's user: ${HOW_TO_OPEN_HOST}`,
    ]
  if (have !== 'host' && (have !== 'namespace' || why === undefined)) return []
  return [
    ...(why === undefined
      ? [
          `${name} offers no sandbox: check that worker.isolation is not "host", and run mesh-node guess-env on the worker`,
        ]
      : `${name}: ${why}`.split(SENTENCE_END)),
    ...(want === 'namespace'
      ? ['If a job need not be hermetic, set sealed = false, or use --unsealed with mesh run']
      : []),
  ]
}
