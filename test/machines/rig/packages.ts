/** The packages that machines install, each made once. `MESH_MACHINES_PACKAGES=DIR` keeps them for later runs. */
import { execFileSync } from 'node:child_process'
import { cpSync, existsSync, globSync, mkdirSync, mkdtempSync } from 'node:fs'
import { readdirSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { RELEASED_COMMIT } from '../../../scripts/released-commit.ts'

const ROOT = join(import.meta.dirname, '../../..')
const scratch = mkdtempSync(join(tmpdir(), 'mesh-packages-'))
process.once('exit', () => rmSync(scratch, { recursive: true, force: true }))
const kept = process.env['MESH_MACHINES_PACKAGES'] ?? scratch

export type Version = 'current' | 'released'

/** Returns the path of a version's Debian package. The released one needs the history of the checkout. */
export const debianPackage = (version: Version): string =>
  madeOnce(`${version}.deb`, (out) => {
    const cwd = version === 'current' ? ROOT : checkout(`git archive ${RELEASED_COMMIT}`)
    const env = { ...process.env, MESH_PACKAGE_LEVEL: '0', SOURCE_DATE_EPOCH: '1800000000' }
    execFileSync(process.execPath, ['scripts/debian-package.ts', out], { cwd, env })
  })

/** Returns the file of `npm run package:file -- FILE arm64`. */
export const arm64File = (): string =>
  madeOnce('mesh-linux-arm64', (out) => {
    // In a copy, since the command adds a Node for arm64 to `node_modules`, which the nodes of other tests would serve.
    const cwd = checkout('tar c bin contrib docs examples scripts src *.json *.md LICENSE')
    const args = ['run', '--silent', 'package:file', '--', join(out, 'mesh'), 'arm64']
    execFileSync('npm', args, { cwd })
  })

/** `make` writes one file into the directory that it gets. */
function madeOnce(name: string, make: (out: string) => void): string {
  const path = join(kept, name)
  if (existsSync(path)) return path
  const out = mkdtempSync(join(scratch, 'out-'))
  make(out)
  cpSync(globSync(join(out, '*'))[0] ?? '', path)
  return path
}

/** Unpacks the archive that `command` prints, and links this checkout's libraries into it. */
function checkout(command: string): string {
  const directory = mkdtempSync(join(scratch, 'checkout-'))
  const unpack = `${command} | tar x -C "$0"`
  execFileSync('bash', ['-o', 'pipefail', '-c', unpack, directory], { cwd: ROOT })
  mkdirSync(join(directory, 'node_modules'))
  for (const name of readdirSync(join(ROOT, 'node_modules')))
    symlinkSync(join(ROOT, 'node_modules', name), join(directory, 'node_modules', name))
  return directory
}
