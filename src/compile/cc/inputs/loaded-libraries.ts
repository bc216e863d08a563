/** Finds the libraries that a compiler loads at run time: plug-ins and character sets. */
import { realpathSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import type { CompileCommand } from '../command/compile-command.ts'

const PLUGIN = / "?(?:-f(?:pass-)?plugin=|-load" ")([^\s"]+)/g

/**
 * Returns the paths of the command's plug-ins, and of those that specs or configuration files add to the `planned`
 * commands. `defaultDirectory` tells where gcc looks for a short name. Throws LocalOnly.
 */
export async function findPlugins(
  { plugins }: CompileCommand,
  planned: string,
  defaultDirectory: (() => Promise<string>) | undefined,
): Promise<string[]> {
  const paths: string[] = []
  for (const name of [...plugins, ...planned.matchAll(PLUGIN).map(([, one = '']) => one)]) {
    if (name.includes('/')) paths.push(name)
    else if (defaultDirectory === undefined || name.includes('.'))
      throw new LocalOnly(because('pluginWithoutPath', name))
    else {
      const [, given] = /.* "?-iplugindir=([^\s"]+)/.exec(planned) ?? []
      paths.push(`${given ?? (await defaultDirectory())}/${name}.so`)
    }
  }
  return paths
}

export const convertsCharsets = ({ options }: CompileCommand): boolean =>
  options.some((option) => /^-f(?:input|exec|wide-exec)-charset=(?!utf-8$)/i.test(option))

/** Returns the conversion modules of the C library among `libraries`, with their configuration. */
export function charsetModulesOf(libraries: readonly string[]): string[] {
  return libraries
    .filter((path) => path.endsWith('/libc.so.6'))
    .map((path) => dirname(realpathSync(path)).replace(/^\/lib/, '/usr/lib'))
    .flatMap((directory) => [`${directory}/gconv`, `${directory}/gconv/gconv-modules.d`])
    .flatMap((directory) => readdirOrEmptySync(directory).map((name) => join(directory, name)))
}
