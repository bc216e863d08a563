/** Replaces a small file atomically and durably: after a crash it has either the old or the new content. */
import { fsync, fsyncSync, renameSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { promisify } from 'node:util'
import { openFile } from './file-io.ts'

export function replaceFile(path: string, text: string): void {
  const draft = `${path}.new`
  {
    using file = openFile(draft, 'w', 0o644)
    writeFileSync(file.fd, text)
    fsyncSync(file.fd)
  }
  renameSync(draft, path)
  syncDirectory(dirname(path))
}

/** The same without keeping the event loop for the syncs, which take as long as the disk likes. One at a time per path. */
export async function replaceFileLater(
  path: string,
  content: Uint8Array | string,
  mode = 0o644,
): Promise<void> {
  const draft = `${path}.new`
  {
    using file = openFile(draft, 'w', mode)
    writeFileSync(file.fd, content)
    await promisify(fsync)(file.fd)
  }
  renameSync(draft, path)
  using directory = openFile(dirname(path), 'r')
  await promisify(fsync)(directory.fd)
}

/** Makes the names in a directory survive a power cut. */
export function syncDirectory(path: string): void {
  using directory = openFile(path, 'r')
  fsyncSync(directory.fd)
}
