/** Chooses the options that map the paths of a checkout, for gcc and clang. */
import { realpathSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import {
  commonDirectoryOf,
  findCheckout,
  findCheckoutOfBuild,
  MAPPED_TOP,
  mappedTopOf,
  type PathMapping,
} from '../../local/path-map.ts'
import { runCompiler } from '../../local/run-compiler.ts'
import { prefixMapsOf, type CompileCommand } from './compile-command.ts'

const KNOWN_MAX = 64

/** Whether each compiler has the option, which came with gcc 8 and clang 10. */
const knowsOption = new BoundedMap<string, Promise<boolean>>(KNOWN_MAX)

export interface PrefixMap {
  readonly mappings: readonly PathMapping[]
  /** Why the command gets no mapping, although its checkout asks for one. */
  readonly obstacle?: string
  addTo(words: readonly string[]): readonly string[]
}

const unmapped = (obstacle: string): PrefixMap => ({
  mappings: [],
  obstacle,
  addTo: (words) => words,
})

/**
 * Returns the mappings that the checkout asks for. A command that other checkouts could not share anyway gets none:
 * tools such as gcov and dwp look for files by the paths that it records. Throws MESH0002.
 */
export async function prefixMapOf(
  { cwd, env }: Pick<Context, 'cwd' | 'env'>,
  command: CompileCommand,
): Promise<PrefixMap | undefined> {
  const { program, source, language, special, defines } = command
  const top = mappedTopOf(
    findCheckout(dirname(resolve(cwd, source)), cwd) ??
      findCheckout(cwd) ??
      findCheckoutOfBuild(cwd),
  )
  if (top === undefined) return undefined
  if (special !== undefined) return unmapped(`the option ${special.replace(/=.*/s, '')}`)
  const key = JSON.stringify([program, program.startsWith('/') || [cwd, env['PATH']]])
  const probe = [program, '-ffile-prefix-map=a=b', '-E', '-x', 'c', '/dev/null']
  const isKnown =
    knowsOption.get(key) ?? runCompiler({ cwd, env }, probe).then((ended) => ended?.code === 0)
  knowsOption.setNewest(key, isKnown)
  // A compiler that fails now may be installed or upgraded later.
  if (!(await isKnown)) return void knowsOption.delete(key)

  const realOf = (path: string): string | undefined => ifAccessible(() => realpathSync.native(path))
  const real = realOf(top) ?? top
  // A build directory beside the checkout is mapped together with it.
  const tops = new Set([commonDirectoryOf(real, cwd) || real])
  // Through a symbolic link, a command or $PWD may spell the checkout in another way.
  const { PWD = cwd } = env
  for (const spelled of [top, PWD !== cwd && realOf(PWD) === cwd && mappedTopOf(findCheckout(PWD))])
    if (spelled && spelled !== real) tops.add(spelled)
  // Before version 13, gcc passes only -fdebug-prefix-map on to the assembler.
  const kinds = language === 'assembler-with-cpp' ? ['file', 'debug'] : ['file']
  const options = [...tops].flatMap((from) =>
    kinds.map((kind) => `-f${kind}-prefix-map=${from}=${MAPPED_TOP}`),
  )
  const withPath = defines.find((text) => tops.values().some((one) => text.includes(one)))
  if (withPath !== undefined) return unmapped(`a path in -D${withPath.replace(/=.*/s, '')}`)
  // gcc and the versions of clang disagree on which of two matching options wins.
  const overlaps = (from: string): boolean =>
    !from.startsWith('/') ||
    tops.values().some((one) => one.startsWith(from) || from.startsWith(one))
  if (prefixMapsOf(command).some(({ option, from }) => !options.includes(option) && overlaps(from)))
    return unmapped("the project's own prefix map")
  return {
    mappings: Array.from(tops, (from) => ({ from, to: MAPPED_TOP })),
    // dpkg-buildflags has the same option, but only for some paths. The key must not depend on that.
    addTo: (words) => words.filter((word) => !options.includes(word)).toSpliced(1, 0, ...options),
  }
}
