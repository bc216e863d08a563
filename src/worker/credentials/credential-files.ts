/**
 * Passes credentials to an unsandboxed build as files that only its user can read. No tmpfs can be mounted for such a
 * build, so the files are overwritten when it ends.
 */
import { chmod, mkdir, open, type FileHandle } from 'node:fs/promises'
import { join } from 'node:path'
import { removeTree } from '../../files/threads/remove-job.ts'
import { unsandboxedPath } from '../attempt/attempt-directory.ts'
import { CREDENTIALS_DIRECTORY, type BuildSpec } from '../executor/executor-protocol.ts'

interface Written {
  /** Kept open for overwriting, because the build may point the path at another file. */
  readonly file: FileHandle
  readonly sizeBytes: number
}

/** Writes the credential files. Disposing the result overwrites and removes them. */
export async function writeCredentials(
  spec: Pick<BuildSpec, 'directory' | 'credentials'>,
): Promise<AsyncDisposable> {
  const directory = unsandboxedPath(spec, CREDENTIALS_DIRECTORY)
  const written: Written[] = []
  await using cleanup = new AsyncDisposableStack()
  await mkdir(directory, { mode: 0o700 })
  cleanup.defer(() => removeTree(directory))
  cleanup.defer(() => overwrite(written))
  for (const { name, value } of spec.credentials ?? []) {
    const bytes = Buffer.from(value, 'base64')
    const file = await open(join(directory, name), 'wx', 0o400)
    written.push({ file, sizeBytes: bytes.byteLength })
    await file.writeFile(bytes)
  }
  await chmod(directory, 0o500)
  return cleanup.move()
}

async function overwrite(written: readonly Written[]): Promise<void> {
  for (const { file, sizeBytes } of written) {
    await using opened = file
    await opened.write(Buffer.alloc(sizeBytes), 0, sizeBytes, 0)
    await opened.datasync()
  }
}
