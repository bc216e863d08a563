/** Creates the files of blobs with few system calls. */
import { fchmodSync, fstatSync, futimesSync, openSync, writeSync } from 'node:fs'

/** Attributes applied to every store file. */
export interface BlobFileAttributes {
  readonly mode: number
  /** Fixed mtime, so that a build cannot see when its inputs were fetched. */
  readonly timeSeconds: number
}

/** Serves one directory, where the umask and the default ACL affect all new files alike. */
export class BlobFileCreator {
  readonly #attributes: BlobFileAttributes
  #isModeKept: boolean | undefined

  constructor(attributes: BlobFileAttributes) {
    this.#attributes = attributes
  }

  open(path: string): number {
    return openSync(path, 'wx', this.#attributes.mode)
  }

  /** Sets the mode and time of a file from `open` that is completely written. */
  finish(file: number): void {
    const { mode, timeSeconds } = this.#attributes
    this.#isModeKept ??= (fstatSync(file).mode & 0o7777) === mode
    if (!this.#isModeKept) fchmodSync(file, mode)
    futimesSync(file, timeSeconds, timeSeconds)
  }
}

export function writeAll(file: number, bytes: Uint8Array): void {
  for (let at = 0; at < bytes.byteLength;) at += writeSync(file, bytes, at)
}
