/** `mesh guix-offload`: prints the build hook for guix-daemon. */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { EXIT } from '../../base/errors.ts'
import type { Context } from '../../client/invocation/context.ts'

export async function guixOffload({ stdout }: Context): Promise<number> {
  await stdout.write(await readFile(join(import.meta.dirname, 'guix-offload.scm')))
  return EXIT.ok
}
