/**
 * The programs that tests start: `mesh` and `mesh-node` of the sources as they are now, bundled.
 *
 * A process of the bundle starts with half the processor time. The directory of a bundle has the digest of all that
 * went into it as its name: a change of the sources makes another bundle, and test files that run at once share one.
 */
import { createHash } from 'node:crypto'
import { existsSync, globSync, mkdtempSync, readdirSync, readFileSync, renameSync } from 'node:fs'
import { cpSync, mkdirSync, rmSync, statSync, symlinkSync, utimesSync } from 'node:fs'
import { join } from 'node:path'
import { compileSmallParts } from '../../scripts/compile-small.ts'
import { hasCode } from '../../src/base/errors.ts'

const ROOT = join(import.meta.dirname, '../..')
/** Below `node_modules`, where the packages are found that are not in a bundle. */
const INSTALLATIONS = join(ROOT, 'node_modules/.cache/mesh')
const HOST = 'test/support/program-host.ts'
const SOURCES = [
  'src/**',
  'bin/*',
  'docs/openapi.json',
  'scripts/{bundle,bundle-web,compile-small,kept-code,start-*}.ts',
  HOST,
  'test/cli/silent-output.ts',
  'package.json',
  'package-lock.json',
]
const UNUSED_MS_MAX = 60 * 60_000

// Each of some hundred workers would scan /usr for a second, and a package that is installed meanwhile would turn their
// cache hits into misses. test/e2e/host-files.test.ts runs without this.
process.env['MESH_IGNORE_CHANGES'] ??= '/usr,/var/lib/dpkg'

/** The directory `key` of the installations; `make` fills it when it is not there. */
export async function installation(
  key: string,
  make: (directory: string) => Promise<void> | void,
): Promise<string> {
  const home = join(INSTALLATIONS, key)
  if (!existsSync(home)) {
    mkdirSync(INSTALLATIONS, { recursive: true })
    removeUnused()
    const scratch = mkdtempSync(join(INSTALLATIONS, 'new-'))
    await make(scratch)
    try {
      renameSync(scratch, home)
    } catch (error) {
      // Another test file made the same one meanwhile.
      if (!hasCode(error, 'ENOTEMPTY', 'EEXIST')) throw error
      rmSync(scratch, { recursive: true })
    }
  }
  const now = new Date()
  utimesSync(home, now, now)
  return home
}

function removeUnused(): void {
  for (const name of readdirSync(INSTALLATIONS)) {
    const path = join(INSTALLATIONS, name)
    const usedAtMs = statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Number.POSITIVE_INFINITY
    if (Date.now() - usedAtMs > UNUSED_MS_MAX) rmSync(path, { recursive: true, force: true })
  }
}

function digestOfSources(): string {
  const hash = createHash('sha256')
  for (const path of globSync(SOURCES, { cwd: ROOT }).toSorted()) {
    const file = join(ROOT, path)
    if (statSync(file).isFile()) hash.update(`${path}\0`).update(readFileSync(file)).update('\0')
  }
  return hash.digest('hex').slice(0, 16)
}

const current = await installation(`current-${digestOfSources()}`, async (directory) => {
  // The bundler is loaded only when there is something to bundle.
  const { bundle } = await import('../../scripts/bundle.ts')
  await bundle(ROOT, directory, { 'program-host': join(ROOT, HOST) })
  const { compileProgram, findCompiler } = await import('../../src/install/c-program.ts')
  const { HELPER } = await import('../../src/build/sandbox/helper-program.ts')
  const { TRACER } = await import('../../src/compile/trace/tracer.ts')
  // Without a compiler each daemon finds out by itself that it has no helper, as on any such machine.
  const compiler = findCompiler(process.arch)
  if (compiler !== undefined) {
    for (const program of [HELPER, TRACER])
      await compileProgram(program, join(directory, 'dist/build/sandbox'), process.arch, {
        isStrict: true,
      })
    compileSmallParts(join(directory, 'dist'), process.arch, compiler)
  }
  symlinkSync(join(ROOT, 'node_modules'), join(directory, 'node_modules'))
})

/** The directory of both programs. */
export const PROGRAMS = join(current, 'bin')
/** What a package has besides `bin/` and what is installed with it. */
export const DIST = join(current, 'dist')
export const MESH = join(PROGRAMS, 'mesh')
export const MESH_NODE = join(PROGRAMS, 'mesh-node')
export const MESH_SERVE = join(PROGRAMS, 'mesh-serve')
/** It finds the sandbox helper compiled. */
export const EXECUTOR = join(current, 'dist/build/executor/executor-process.js')
/** An executor of the sources with this data directory need not compile the helper. */
export function placeHelper(dataDirectory: string): void {
  const options = { recursive: true, filter: (path: string) => !path.endsWith('.c') }
  cpSync(join(current, 'dist/build/sandbox'), join(dataDirectory, 'sandbox'), options)
}
export const PROGRAM_HOST = join(current, 'dist/program-host.js')
