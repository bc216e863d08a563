/** Records what a test on a worker has taken from, and done to, the files that other tests can use. See order.ts. */
import { readFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { readdirOrEmptySync } from '../../io/fs/readdir-or-empty.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { findItem, identityAt, statusOf, type Item, type View } from './inputs/layer.ts'
import type { FileVersion, TestRunLine } from './list.ts'
import type { Observation } from './observation.ts'
import { isListing } from './order.ts'

/** Python checks its compiled modules against their sources, and the harnesses write their logs all the time. */
const NO_INPUT = /\/(?:__pycache__|Testing\/Temporary|meson-logs)(?:\/|$)/
/** A larger file counts as changed. */
const COMPARED_BYTES_MAX = 256 * 1024 * 1024
/** Enough of a digest to tell the versions of one file apart. */
const DIGEST_CHARS = 16

export type FileUses = Required<Pick<TestRunLine, 'read' | 'written'>>

const digestOf = (bytes: Buffer): string => sha256(bytes).slice(-DIGEST_CHARS)

function listingVersionAt(path: string): FileVersion {
  const names = readdirOrEmptySync(path).filter((name) => !NO_INPUT.test(path + name))
  return { path, identity: digestOf(Buffer.from(names.toSorted().join('/'))) }
}

/** Returns the version of the file that is at a path now. It reads the file only if `isWanted` accepts its identity. */
export function versionAt(path: string, isWanted: (identity: string) => boolean): FileVersion {
  if (isListing(path)) return listingVersionAt(path)
  const [identity = '', status] = [identityAt(path), statusOf(path)]
  const isRead =
    status?.isFile() === true && status.size <= COMPARED_BYTES_MAX && isWanted(identity)
  const bytes = isRead ? ifAccessible(() => readFileSync(path)) : undefined
  return { path, identity, digest: status === undefined ? '' : bytes && digestOf(bytes) }
}

function versionOf(path: string, item: Item | undefined): FileVersion {
  if (item === undefined) return { path, identity: '', digest: '' }
  const { identity, entry, presence } = item
  const isKnown = entry.kind === 'file' && presence === 'present'
  return { path, identity, digest: isKnown ? entry.digest.slice(-DIGEST_CHARS) : undefined }
}

/** Calls `write`, which puts the test's files in place. Only the paths that `isShared` accepts count. */
export function recordFileUses(
  {
    view,
    observation,
    files,
  }: {
    readonly view: View
    readonly observation: Observation
    readonly files: ReadonlyMap<string, Buffer>
  },
  isShared: (path: string) => boolean,
  write: () => void,
): FileUses {
  const { found, missed, listed, written, overwritten, outputs } = observation
  const counts = (path: string): boolean => isShared(path) && !NO_INPUT.test(path)
  const isFile = (path: string): boolean =>
    counts(path) && (outputs.get(path) ?? findItem(view, path)?.entry)?.kind !== 'dir'
  // A file that the test removes or makes anew is its scratch file, whoever else uses that name.
  const isRead = (path: string): boolean =>
    !written.has(path) || (outputs.has(path) && !overwritten.has(path) && !missed.has(path))
  const read = [...found.union(missed)]
    .filter((path) => isRead(path) && isFile(path))
    .map((path) => versionOf(path, findItem(view, path)))
  const changes = [...written.union(outputs)]
    .filter((path) => isFile(path) && (outputs.has(path) || statusOf(path) !== undefined))
    .map((path) => {
      const bytes = outputs.has(path) ? (files.get(path) ?? Buffer.alloc(0)) : undefined
      const digest = bytes === undefined ? '' : digestOf(bytes)
      const old = versionAt(path, () => statusOf(path)?.size === bytes?.length)
      return { path, digest, sameAs: old.digest === digest ? old.identity : undefined }
    })
  const listings = [...listed].filter(counts).map((path) => listingVersionAt(`${path}/`))
  const addedOrRemoved = [...written.union(outputs)].filter(
    (path) => counts(path) && outputs.has(path) === (statusOf(path) === undefined),
  )
  const directories = addedOrRemoved.filter((path) => outputs.get(path)?.kind === 'dir')
  write()
  return {
    read: [...read, ...listings],
    written: [
      ...[...changes, ...directories.map((path) => ({ path }))].map((one) => ({
        ...one,
        identity: identityAt(one.path) ?? '',
      })),
      ...Array.from(new Set(addedOrRemoved.map((path) => `${dirname(path)}/`)), listingVersionAt),
    ],
  }
}
