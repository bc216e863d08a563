/** The C sources of the sandbox helper, and the lookup of its binary. */
import { join } from 'node:path'
import { findProgram, type CProgram } from '../../install/c-program.ts'

/** Source files that the helper shares with the init program of VMs. */
export const SHARED_C_SOURCES = [
  'report.c',
  'spec.c',
  'root-files.c',
  'build-start.c',
  'mesh-filter.c',
  'log-terminal.c',
].map((name) => `sandbox/${name}`)

export const HELPER_SOURCE = join(import.meta.dirname, 'mesh-sandbox.c')

export const SANDBOX_HELPER: CProgram = {
  name: 'mesh-sandbox',
  sources: [
    'sandbox/mesh-sandbox.c',
    ...SHARED_C_SOURCES,
    ...[
      'new-root.c',
      'spare-namespaces.c',
      'sweeper.c',
      'build-log.c',
      'pauses.c',
      'spawner.c',
      'file-watcher.c',
    ].map((name) => `sandbox/${name}`),
  ],
}

/** Returns the sandbox helper's path: the packaged binary, or one compiled into `directory` if needed. */
export const findSandboxHelper = (directory: string): Promise<string> =>
  findProgram(SANDBOX_HELPER, directory)
