/** The digests by which the root's decisions identify the content of a store path. */
import { sha256, type Digest } from '../wire/core/digest.ts'
import type { NixObject } from './closure.ts'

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
