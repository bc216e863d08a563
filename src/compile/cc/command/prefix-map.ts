/** Chooses the options that map the paths of a checkout, for gcc and clang. */
import { realpathSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import {
  commonDirectoryOf,
  findMappedTop,
  MAPPED_TOP,
  type PathMapping,
} from '../../local/path-map.ts'
import { runCompiler } from '../../local/run-compiler.ts'
import type { CompileCommand } from './compile-command.ts'

const KNOWN_MAX = 64

/** Whether each compiler has the option, which came with gcc 8 and clang 10. */
const knowsOption = new BoundedMap<string, Promise<boolean>>(KNOWN_MAX)

interface PrefixMap {
  readonly mappings: readonly PathMapping[]
  /** Returns the command with the options. With gcc, its own mappings come later and so win. */
  addTo(words: readonly string[]): string[]
}

/** Returns the mappings that the checkout asks for. Throws MESH0002. */
export async function prefixMapOf(
  { cwd, env }: Pick<Context, 'cwd' | 'env'>,
  { program, source, language, options: given }: CompileCommand,
): Promise<PrefixMap | undefined> {
  const top = findMappedTop(dirname(resolve(cwd, source))) ?? findMappedTop(cwd)
  if (top === undefined) return undefined
  const key = JSON.stringify([program, program.startsWith('/') || [cwd, env['PATH']]])
  const probe = [program, '-ffile-prefix-map=a=b', '-E', '-x', 'c', '/dev/null']
  const isKnown =
    knowsOption.get(key) ?? runCompiler({ cwd, env }, probe).then((ended) => ended?.code === 0)
  knowsOption.setNewest(key, isKnown)
  if (!(await isKnown)) return undefined

  const realOf = (path: string): string | undefined => ifAccessible(() => realpathSync.native(path))
  const real = realOf(top) ?? top
  // A build directory beside the checkout is mapped together with it.
  const tops = new Set([commonDirectoryOf(real, cwd) || real])
  // Through a symbolic link, a command or $PWD may spell the checkout in another way.
  const { PWD = cwd } = env
  for (const spelled of [top, PWD !== cwd && realOf(PWD) === cwd && findMappedTop(PWD)])
    if (spelled && spelled !== real) tops.add(spelled)
  // Before version 13, gcc passes only -fdebug-prefix-map on to the assembler.
  const kinds = language === 'assembler-with-cpp' ? ['file', 'debug'] : ['file']
  const options = [...tops].flatMap((from) =>
    kinds.map((kind) => `-f${kind}-prefix-map=${from}=${MAPPED_TOP}`),
  )
  // dpkg-buildflags has the same option, but only for some paths. The key must not depend on that.
  const isRepeated = given.every((one) => !one.includes('-prefix-map=') || options.includes(one))
  return {
    mappings: Array.from(tops, (from) => ({ from, to: MAPPED_TOP })),
    addTo: (words) =>
      words.filter((word) => !isRepeated || !options.includes(word)).toSpliced(1, 0, ...options),
  }
}
