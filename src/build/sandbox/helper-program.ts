/** The sandbox helper as a program in C. */
import { join } from 'node:path'
import { findProgram, type CProgram } from '../../install/c-program.ts'

/** The parts of the helper that the init of virtual machines has too. */
export const COMMON_SOURCES = [
  'report.c',
  'spec.c',
  'root-files.c',
  'build-start.c',
  'mesh-filter.c',
].map((name) => `sandbox/${name}`)

export const HELPER_SOURCE = join(import.meta.dirname, 'mesh-sandbox.c')

export const HELPER: CProgram = {
  name: 'mesh-sandbox',
  sources: [
    'sandbox/mesh-sandbox.c',
    ...COMMON_SOURCES,
    ...[
      'new-root.c',
      'spare-namespaces.c',
      'sweeper.c',
      'build-log.c',
      'spawner.c',
      'file-watcher.c',
    ].map((name) => `sandbox/${name}`),
  ],
}

/** The program of this machine: from the package, or from `directory`, where it is compiled if need be. */
export const helperProgram = (directory: string): Promise<string> => findProgram(HELPER, directory)
