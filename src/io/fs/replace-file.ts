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

/** Like `replaceFile`, but syncs asynchronously. Callers must serialize calls for the same path. */
export async function replaceFileAsync(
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

/** Makes a directory's entries durable. */
export function syncDirectory(path: string): void {
  using directory = openFile(path, 'r')
  fsyncSync(directory.fd)
}
