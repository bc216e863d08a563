/** Node selectors: match nodes by name, glob, peer id or attribute. */
import { MeshError } from '../../base/errors.ts'
import { matchesGlob } from '../../base/glob.ts'
import type { NodeEntry } from '../state/node-entry.ts'

const KEYS = ['name', 'peer', 'role', 'system', 'feature', 'label'] as const
type Key = (typeof KEYS)[number]
/** The prefix of all peer ids, which distinguishes them from node names. */
const PEER_HEAD = '12D3KooW'

/** A list of terms, all of which a node must match. */
export type Selector = readonly { readonly key: Key; readonly pattern: string }[]

/** The fields of a node that a selector can match. */
type Selected = Pick<NodeEntry, 'peerId' | 'record' | 'environments'>

/** Parses a selector. Throws MESH0002 for an invalid term. */
export function parseSelector(text: string): Selector {
  return text.split(',').map((piece) => {
    const term = termOf(piece.trim())
    if (term !== undefined) return term
    throw new MeshError('MESH0002', `"${piece.trim()}" of "${text}" selects no nodes`, {
      hints: [`a node's name, a pattern such as "ci-*", or KEY=VALUE with ${KEYS.join(', ')}`],
    })
  })
}

/** Parses a selector. Returns undefined for unknown keys, which a newer version may have written. */
export function tryParseSelector(text: string): Selector | undefined {
  const terms = text.split(',').map((piece) => termOf(piece.trim()))
  return terms.every((term) => term !== undefined) ? terms : undefined
}

function termOf(term: string): Selector[number] | undefined {
  const at = term.indexOf('=')
  const key = at === -1 ? nameOrPeer(term) : term.slice(0, at).trim()
  const pattern = term.slice(at + 1).trim()
  return isKey(key) && pattern !== '' ? { key, pattern } : undefined
}

const nameOrPeer = (term: string): Key => (term.startsWith(PEER_HEAD) ? 'peer' : 'name')

function isKey(text: string): text is Key {
  return KEYS.some((key) => key === text)
}

export function isSelected(selector: Selector, node: Selected): boolean {
  return selector.every(({ key, pattern }) => {
    switch (key) {
      case 'name':
        return matchesGlob(pattern, node.record.name)
      case 'peer':
        return node.peerId.startsWith(pattern)
      case 'role':
        return node.record.roles.some((role) => matchesGlob(pattern, role))
      case 'system':
        return node.environments.some(({ system }) => matchesGlob(pattern, system))
      case 'feature':
        return node.environments.some(({ features }) =>
          features.some((feature) => matchesGlob(pattern, feature)),
        )
      case 'label':
        return node.environments.some(({ label }) => matchesGlob(pattern, label))
    }
  })
}
