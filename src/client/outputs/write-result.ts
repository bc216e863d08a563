/** Writes the file that a command produces to the path that the user gave, or to stdout. */
import { writeFile } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { MeshError, messageOf } from '../../base/errors.ts'
import { makeDirectories } from '../../io/fs/make-directories.ts'
import type { Context } from '../invocation/context.ts'
import { checkWritable } from './output-directory.ts'
import { removeStoreLink } from './store-links.ts'

/** Writes the file, creating parent directories. Writes `-` to stdout and returns undefined. Throws MESH0209. */
export async function writeFileOrStdout(
  { cwd, stdout }: Pick<Context, 'cwd' | 'stdout'>,
  name: string,
  text: string,
): Promise<{ readonly name: string; readonly path: string } | undefined> {
  if (name === '-') {
    await stdout.write(text)
    return undefined
  }
  const path = resolve(cwd, name)
  const directory = dirname(path)
  await checkWritable(directory)
  try {
    await makeDirectories(directory, 0o755)
    removeStoreLink(path)
    await writeFile(path, text)
  } catch (error) {
    throw new MeshError('MESH0209', messageOf(error), { where: path, cause: error })
  }
  return { name, path }
}
