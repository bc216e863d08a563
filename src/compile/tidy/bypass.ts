/** Notices a clang-tidy that a build starts by its path, past the launchers, and gives the line that changes this. */
import { readFileSync } from 'node:fs'
import type { Timer } from '../../base/clock.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import type { Context } from '../../client/invocation/context.ts'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'
import { readUnlessExited } from '../../proc/process-stat.ts'
import { statsOfTree } from '../../proc/process-tree.ts'
import { findTidyPath, isTidyRunner } from '../tools/tidy-programs.ts'
import { parseTidyCommand } from './command.ts'

/** The looks at the build's processes get rarer, so they cost a long build nothing. */
const LOOK_MS = { first: 1_000, max: 16_000 }
const PROCESSES_MAX = 512

export class TidyBypassWatch implements Disposable {
  /** The path by which the command, or a process below it, names clang-tidy. */
  path: string | undefined
  #timer: Timer | undefined

  constructor({ clock, pid }: Pick<Context, 'clock' | 'pid'>, command: readonly string[]) {
    const isOwn = isTidyRunner(command[0] ?? '') || parseTidyCommand(command) !== undefined
    if (isOwn) this.path = findTidyPath(command)
    const lookAfter = (ms: number): void => {
      if (this.path !== undefined) return
      this.#timer = clock.setTimer(ms, () => {
        this.path = findTidyBelow(pid)
        lookAfter(Math.min(2 * ms, LOOK_MS.max))
      })
    }
    lookAfter(LOOK_MS.first)
  }

  [Symbol.dispose](): void {
    this.#timer?.cancel()
  }
}

function findTidyBelow(top: number): string | undefined {
  for (const { pid, name } of statsOfTree(top, PROCESSES_MAX)) {
    if (!name.startsWith('clang-tidy')) continue
    const words = readUnlessExited(() => readFileSync(`/proc/${pid}/cmdline`, 'utf8'))?.split('\0')
    const path = words && parseTidyCommand(words.slice(0, -1)) && findTidyPath(words.slice(0, 1))
    if (path?.startsWith('/') === true) return path
  }
  return undefined
}

interface Bypass {
  readonly path: string
  /** A launcher for that clang-tidy. */
  readonly launcher: string
  readonly command: readonly string[]
  /** `mesh` with the options that choose its node. */
  readonly spelling: string
  readonly cmakeDirectory: string | undefined
}

export function bypassAdviceOf(bypass: Bypass): string {
  const { path, launcher, command, spelling, cmakeDirectory } = bypass
  const start = `clang-tidy ran on this machine, because the build names it by the path ${path}`
  const replaced = (word: string): string =>
    quoteIfNeeded(findTidyPath([word]) === path ? word.replace(path, () => launcher) : word)
  if (command.some((word) => findTidyPath([word]) === path))
    return `${start}. Type:\n  ${spelling} with -- ${command.map(replaced).join(' ')}`
  const entries = (cmakeDirectory ? readOrEmptySync(cmakeDirectory, 'CMakeCache.txt') : '')
    .split('\n')
    .filter((line) => /^\w+:(?!INTERNAL)\w+=/.test(line) && findTidyPath([line]) === path)
    .map((line) => replaced(`-D${line.replace(/:\w+=/, '=')}`))
  return entries.length > 0
    ? `${start}. Type once:\n  ${spelling} with -- cmake ${entries.join(' ')} ${quoteIfNeeded(cmakeDirectory ?? '')}`
    : `${start}. Give it this one instead:\n  ${quoteIfNeeded(launcher)}`
}
