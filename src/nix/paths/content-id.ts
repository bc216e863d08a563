/** How the root's decisions identify and describe the content of a store path. */
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { REFERENCES_CHARS_MAX, type PathDecision } from '../../wire/jobs/path-decisions.ts'
import type { NixObject } from '../archives/closure.ts'

/** Covers what a narinfo says. These are claims until a node has hashed the files. */
export const contentIdOf = ({ path, nar, references }: Omit<NixObject, 'entry'>): Digest =>
  sha256([path, nar.sha256, ...references].join('\n'))

/** Covers the files, and the size that is claimed for their archive. */
export const filesIdOf = ({ entry, nar }: NixObject): Digest =>
  sha256(
    entry.kind === 'symlink'
      ? `${nar.sizeBytes} symlink ${entry.target}`
      : `${nar.sizeBytes} ${entry.kind === 'dir' ? 'dir' : entry.executable} ${entry.digest} ${entry.size}`,
  )

export function decidedContentOf(
  object: NixObject,
): Pick<PathDecision, 'path' | 'content' | 'files' | 'object'> {
  const { path, entry, nar } = object
  const references = object.references.join(' ')
  return {
    path,
    content: contentIdOf(object),
    files: filesIdOf(object),
    ...(references.length <= REFERENCES_CHARS_MAX && { object: { entry, nar, references } }),
  }
}

export const objectIn = ({ path, object }: PathDecision): NixObject | undefined =>
  object && { path, ...object, references: object.references.split(' ').filter(Boolean) }

/** A decision of 0.6 does not identify the files. */
export const isDecidedAs = ({ content, files }: PathDecision, object: NixObject): boolean =>
  content === contentIdOf(object) && (files ?? filesIdOf(object)) === filesIdOf(object)
