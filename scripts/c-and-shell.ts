/**
 * Checks the checkout's C files with clang-format and its shell scripts with shellcheck. With `--write`, it formats the
 * C files instead, if clang-format is installed.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { lstatSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { findTool } from '../src/io/fs/tool-path.ts'

const SHEBANG = /^#!.*\b(?:ba|da)?sh\b/

/** Returns the C files and shell scripts that git tracks or would add, relative to `root`. */
function findSources(root: string): { readonly c: string[]; readonly shell: string[] } {
  const args = ['ls-files', '-z', '--cached', '--others', '--exclude-standard']
  const files = execFileSync('git', args, { cwd: root, encoding: 'utf8' })
    .split('\0')
    .filter((path) => lstatSync(join(root, path), { throwIfNoEntry: false })?.isFile())
  return {
    c: files.filter((path) => /\.[ch]$/.test(path)),
    shell: files.filter(
      (path) => /\.(?:ba)?sh$/.test(path) || SHEBANG.test(readFileSync(join(root, path), 'latin1')),
    ),
  }
}

/** Runs a tool, and returns whether it found nothing. */
function passes(root: string, tool: string, args: readonly string[]): boolean {
  const { error, status } = spawnSync(tool, args, { cwd: root, stdio: 'inherit' })
  if (error !== undefined)
    console.error(`${tool} does not start. On Debian: apt-get install clang-format shellcheck`)
  return status === 0
}

if (import.meta.main) {
  const root = join(import.meta.dirname, '..')
  const { c, shell } = findSources(root)
  // Other versions break some lines differently.
  const formatter = ['clang-format-14', 'clang-format'].find((name) =>
    findTool(name, process.env['PATH']),
  )
  const results: boolean[] = []
  if (!process.argv.includes('--write'))
    results.push(
      passes(root, formatter ?? 'clang-format', ['--dry-run', '--Werror', ...c]),
      passes(root, 'shellcheck', ['--norc', ...shell]),
    )
  else if (formatter === undefined) console.warn('without clang-format, C files are not formatted')
  else results.push(passes(root, formatter, ['-i', ...c]))
  if (results.includes(false)) process.exitCode = 1
}
