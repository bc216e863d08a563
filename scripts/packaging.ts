/** Shared by the packaging scripts: the version, the source date, and the Node binary for each architecture. */
import { execFileSync } from 'node:child_process'
import { hash } from 'node:crypto'
import { existsSync, mkdtempDisposableSync, readFileSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { NODEJS_BINARY_PATHS, type Arch } from '../src/install/installation.ts'

const ROOT = join(import.meta.dirname, '..')
const lock = z
  .object({
    version: z.string(),
    packages: z.record(
      z.string(),
      z.object({ version: z.string(), integrity: z.string().optional() }),
    ),
  })
  .parse(JSON.parse(readFileSync(join(ROOT, 'package-lock.json'), 'utf8')))
export const VERSION = lock.version

/** Returns SOURCE_DATE_EPOCH, or else the time of the last commit. */
export function sourceDate(): Date {
  const seconds =
    process.env['SOURCE_DATE_EPOCH'] ??
    execFileSync('git', ['log', '-1', '--format=%ct'], { cwd: ROOT, encoding: 'utf8' })
  return new Date(Number(seconds) * 1000)
}

/** Parses a packaging script's arguments: the output path, and the architecture, by default that in its name. */
export function withArch(
  [out, arch = /-linux-(x64|arm64)$/.exec(out ?? '')?.[1] ?? process.arch]: readonly string[],
  usage: string,
): readonly [out: string, arch: Arch] {
  if (out !== undefined && (arch === 'x64' || arch === 'arm64')) return [out, arch]
  throw new Error(`usage: ${usage} [x64|arm64]`)
}

/** Returns the path of the pinned Node binary. `npm ci` installs only this machine's, so another one is added here. */
export function pinnedNode(arch: Arch): string {
  const path = join(ROOT, NODEJS_BINARY_PATHS[arch])
  if (existsSync(path)) return path
  const name = `node-linux-${arch}`
  const { version, integrity } = lock.packages[`node_modules/${name}`] ?? {}
  using scratch = mkdtempDisposableSync(join(ROOT, 'node_modules/.download-'))
  const cwd = scratch.path
  // The options of an enclosing `npm publish` are inherited.
  const args = ['pack', '--silent', '--no-dry-run', '--no-json', `${name}@${version}`]
  const archive = join(cwd, execFileSync('npm', args, { cwd, encoding: 'utf8' }).trim())
  const found = `sha512-${hash('sha512', readFileSync(archive), 'base64')}`
  if (found !== integrity)
    throw new Error(`${name} has the digest ${found}, but package-lock.json says ${integrity}`)
  execFileSync('tar', ['-xf', archive], { cwd })
  renameSync(join(cwd, 'package'), join(ROOT, 'node_modules', name))
  return path
}
