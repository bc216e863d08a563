/** Reads what the driver of gcc or clang prints under `-v`: its search path, its installation and its configuration. */
import { dirname, join, resolve } from 'node:path'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { readSmallTextFile } from '../command/response-files.ts'
import type { CompilerDefaults } from './find-inputs.ts'

export interface DriverReport {
  readonly major: number
  /** The text of the search path. */
  readonly searchList: string
  readonly searchDirectories: readonly string[]
  /** The text of each specs or configuration file, by its path. */
  readonly configuration: ReadonlyMap<string, string>
  /** Whether one of those asks for this machine's CPU. */
  readonly isConfiguredNative: boolean
  /** The files that clang's driver looks for, and the directories in which a new one would matter. */
  readonly paths: readonly string[]
  readonly watched: readonly string[]
}

export const matchesIn = (text: string, pattern: RegExp): string[] =>
  [...text.matchAll(pattern)].map(([, match = '']) => match)

/** Returns undefined if the text is not that of gcc or clang. */
export function readDriverReport(verbose: string, cwd: string): DriverReport | undefined {
  const major = Number(/^(?:gcc|.*clang) version (\d+)/m.exec(verbose)?.[1])
  const [, searchList] =
    /^#include "\.\.\." search starts here:$([^]*?)^End of search/m.exec(verbose) ?? []
  if (searchList === undefined || Number.isNaN(major)) return undefined
  const matches = (pattern: RegExp): string[] => matchesIn(verbose, pattern)
  const configuration = withIncludedFiles(
    matches(/^(?:Reading specs from|Configuration file:) (.*)$/gm),
    cwd,
  )
  const [installation] = matches(/^Selected GCC installation: (.*)$/gm)
  const shared = matches(/ "?-resource-dir[" =]+([^\s"]+)/g).map((one) => join(one, 'share'))
  return {
    major,
    searchList,
    searchDirectories: [
      ...matchesIn(searchList, /^ (.+)$/gm),
      ...matches(/^ignoring (?:nonexistent|duplicate) directory "(.*)"$/gm),
    ],
    configuration,
    isConfiguredNative: configuration.values().some((text) => /(?:^|[\s:])-m\w+=native/.test(text)),
    paths: [
      // clang recognises an installation of gcc by this file, and has the ignore lists of its sanitizers in `share`.
      ...(installation === undefined ? [] : [`${installation}/crtbegin.o`]),
      ...matches(/^Candidate multilib: (.*);/gm).map((one) => `${installation}/${one}/crtbegin.o`),
      ...shared.flatMap((one) => readdirOrEmptySync(one).map((name) => join(one, name))),
    ],
    watched: [...shared, ...(installation === undefined ? [] : [`${installation}/..`])],
  }
}

/** Returns the headers and macros that a driver adds to its commands. */
export const impliedBy = (commands: string): Pick<CompilerDefaults, 'forced' | 'defines'> => ({
  forced: ['stdc-predef.h', ...matchesIn(commands, / "?-i(?:nclude|macros)"? "?([^\s"]+)/g)],
  // Predefined macros without underscores can be expanded inside a computed header name.
  defines: ['linux=1', 'unix=1', 'i386=1', ...matchesIn(commands, / "?-D"? ?"?([^\s"]+)/g)],
})

/** Returns the text of each configuration file by its path, and of the files that clang's include with `@FILE`. */
function withIncludedFiles(paths: readonly string[], cwd: string): Map<string, string> {
  const texts = new Map(paths.map((path) => [path, '']))
  for (const path of texts.keys()) {
    const text = readSmallTextFile(resolve(cwd, path)) ?? ''
    texts.set(path, text)
    for (const [, name = ''] of text.matchAll(/(?:^|\s)(?:@|--config=)(?:<CFGDIR>\/?)?(\S+)/g)) {
      const included = resolve(cwd, dirname(path), name)
      if (!texts.has(included)) texts.set(included, '')
    }
  }
  return texts
}

/** The commands in the output of `-###`, without the options that name the working directory. */
export const commandLinesOf = (printed: string): string =>
  (printed.match(/^ .*/gm) ?? [])
    .join('\n')
    .replaceAll(/ "-f\w+-compilation-dir(?:=|" ")[^"]*"/g, '')
