/** Compiles the native client for a checkout, whose commands then use a resident process as installed ones do. */
import { mkdirSync, mkdtempDisposableSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { messageOf } from '../src/base/errors.ts'
import { compileProgram } from '../src/install/c-program.ts'

/** Its parts need no entry here, since the directory that is named by their hash is not kept. */
const CLIENT = { name: 'mesh-client', sources: ['../cli/warm/mesh-client.c'] } as const
const directory = join(import.meta.dirname, '../node_modules/.cache')

try {
  mkdirSync(directory, { recursive: true })
  using scratch = mkdtempDisposableSync(join(directory, 'new-'))
  renameSync(await compileProgram(CLIENT, scratch.path), join(directory, CLIENT.name))
} catch (error) {
  console.warn(`each mesh command of this checkout will start Node.js: ${messageOf(error)}`)
}
