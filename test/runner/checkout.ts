/** The files of this checkout, their imports and their changes. All paths are relative to its root. */
import { execFileSync, spawnSync } from 'node:child_process'
import { globSync, readFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'

export const ROOT = join(import.meta.dirname, '../..')

export function checkoutFiles(): string[] {
  const patterns = ['*', '{bench,bin,contrib,docs,examples,scripts,src,test}/**']
  return globSync(patterns, { cwd: ROOT, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => relative(ROOT, join(entry.parentPath, entry.name)))
    .toSorted()
}

const IN_ROOT = { cwd: ROOT, encoding: 'utf8' } as const

/** Returns the files that were changed, added or deleted since the branch left `main`. */
export function changedFiles(): string[] {
  const base = ['main', 'origin/main']
    .map((branch) => spawnSync('git', ['merge-base', 'HEAD', branch], IN_ROOT))
    .find(({ status }) => status === 0)
  return [
    ['diff', '-z', '--name-only', base?.stdout.trim() ?? 'HEAD'],
    ['ls-files', '-z', '--others', '--exclude-standard'],
  ].flatMap((args) => execFileSync('git', args, IN_ROOT).split('\0').filter(Boolean))
}

const IMPORTS = {
  /** This includes a file that is named relative to the module, such as a program that a test starts. */
  values:
    /(?:^(?:im|ex)port (?!type )[\w\s,{}*$]*|\bimport\(\s*|\bnew URL\(\s*|\bimport\.meta\.dirname,\s+)'([^']+\.\w+)'/gm,
  types: /^(?:im|ex)port type [\w\s,{}*$]*'(\.[^']+)'/gm,
}

/** Returns the files that a module imports directly. */
export function importsIn(file: string, kind: keyof typeof IMPORTS = 'values'): string[] {
  const text = readFileSync(join(ROOT, file), 'utf8')
  return [...text.matchAll(IMPORTS[kind])].map(([, path = '']) => join(dirname(file), path))
}
