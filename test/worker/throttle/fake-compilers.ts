/** Compilers that run until a test lets them end, and their states as the kernel shows them. */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { until } from '../../../scripts/cluster.ts'
import { allProcesses, readUnlessExited, statOf } from '../../../src/proc/process-stat.ts'

/** Compiles fake-compiler.c, and returns the program's path. It is static, so that it runs in any sandbox. */
export function makeFakeCompiler(directory: string): string {
  const [program, source] = [join(directory, 'cc1'), join(import.meta.dirname, 'fake-compiler.c')]
  execFileSync('cc', ['-static', '-pthread', '-o', program, source])
  return program
}

let markCount = 0
/** Returns a prefix for the names of compilers that no other test uses. */
export const uniqueMark = (): string => `m${process.pid}x${++markCount}-`

function isPaused(pid: number): boolean {
  const tasks = `/proc/${pid}/task`
  const threads = readUnlessExited(() => readdirSync(tasks)) ?? []
  return threads.length > 0 && threads.every((id) => statOf(Number(id), tasks)?.state === 't')
}

/** Returns the sorted names of the compilers with this prefix. Those of paused ones are in parentheses. */
export function compilersOf(mark: string): string {
  const found = allProcesses().flatMap(({ pid, name }) => {
    const line =
      name === 'cc1' && readUnlessExited(() => readFileSync(`/proc/${pid}/cmdline`, 'utf8'))
    const [, word = ''] = (line || '').split('\0')
    return word.startsWith(mark) ? [{ word: word.slice(mark.length), pid }] : []
  })
  return found
    .toSorted((a, b) => (a.word < b.word ? -1 : 1))
    .map(({ word, pid }) => (isPaused(pid) ? `(${word})` : word))
    .join(' ')
}

/**
 * Waits until the compilers without parentheses run, and each of the others has been seen paused meanwhile. Those take
 * turns, and so may never be paused all at once.
 */
export async function untilCompilers(mark: string, expected: string): Promise<void> {
  const words = expected.split(' ')
  const seen = new Set<string>()
  const fits = (word: string, at: number): boolean => [word, `(${word})`].includes(words[at] ?? '?')
  const isSeen = (): boolean => {
    const now = compilersOf(mark).split(' ')
    if (now.length !== words.length || !now.every(fits)) seen.clear()
    else for (const word of now) seen.add(word)
    return words.every((word) => seen.has(word))
  }
  try {
    await until(`the compilers are "${expected}"`, isSeen)
  } catch (error) {
    throw new Error(`the compilers are "${compilersOf(mark)}", not "${expected}"`, { cause: error })
  }
}

/** Returns a script that starts `$CC1` for each name, one clock tick apart so that their ages differ, and waits for all. */
export const startAll = (mark: string, names: string, { prefix = '', args = '' } = {}): string =>
  `for name in ${names}; do [ -z "$pids" ] || sleep 0.03; ${prefix} $CC1 ${mark}$name ${args} & pids="$pids $!"; done
  for pid in $pids; do wait $pid || exit; done`
