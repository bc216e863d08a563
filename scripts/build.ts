/** Builds `dist/` for the npm package: the output of `build-dist.ts` plus type declarations. */
import { spawnSync } from 'node:child_process'
import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { CROSS_COMPILERS } from '../src/install/c-program.ts'
import { buildDist } from './build-dist.ts'
import { pinnedNode } from './packaging.ts'

const root = join(import.meta.dirname, '..')
const dist = join(root, 'dist')
rmSync(dist, { recursive: true, force: true })
const tsc = join(root, 'node_modules/.bin/tsc')
const { status } = spawnSync(tsc, ['-p', 'tsconfig.build.json'], { cwd: root, stdio: 'inherit' })
if (status === 0) {
  // Users run `npm pack` to install from git, which needs no compiler.
  const isRelease = process.env['npm_command'] === 'publish'
  for (const arch of ['x64', 'arm64'] as const) {
    if (isRelease) pinnedNode(arch)
    // npm packs all files of a bundled dependency, and Node's headers take 67 MB.
    rmSync(join(root, `node_modules/node-linux-${arch}/include`), { recursive: true, force: true })
  }
  using made = await buildDist(root, isRelease ? Object.keys(CROSS_COMPILERS) : [])
  cpSync(made.path, dist, { recursive: true })
}
process.exitCode = status ?? 1
