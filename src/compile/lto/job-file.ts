/** Reads the file in which lld lists the ThinLTO back ends of a link for its distributor (llvm.org/docs/DTLTO.html). */
import { readFileSync } from 'node:fs'
import { basename } from 'node:path'
import * as z from 'zod'
import { MeshError, messageOf } from '../../base/errors.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { because, type UncachedReason } from '../local/local-reason.ts'

const word = z.string()
const JobFile = z.object({
  common: z.object({
    linker_output: word,
    args: z.tuple([word], word),
    inputs: z.array(word).default([]),
  }),
  jobs: z.array(
    z.object({
      args: z.array(word),
      inputs: z.tuple([word, word], word),
      outputs: z.tuple([word], word),
    }),
  ),
})

export const PROFILE_OPTION = '-fprofile-sample-use='
/** Matches the options that read and write no further file, and do not depend on this machine. */
const PORTABLE_OPTION =
  /^-(?:c|-target=.+|O\w*|w|[WR][\w=+-]+|m(?!llvm|.*native)[\w=.+-]+|g(?:dwarf-\w+|gdb|lldb|sce)?|f(?:no-)?(?:addrsig|(?:function|data)-sections|pi[ce]|PI[CE]|(?:slp-)?vectorize|unroll-loops|emulated-tls|split-machine-functions|unique-section-names))$/
const PORTABLE_LLVM_OPTION = /^--?(?!dot-|view-)[\w-]+(?:=(?:[\d.]+|true|false))?$/

export interface BackEnd {
  /** The whole command. */
  readonly words: readonly string[]
  /** The compiler and the options that all back ends of the link share. */
  readonly common: readonly string[]
  readonly linkerOutput: string
  readonly module: string
  readonly index: string
  readonly imports: readonly string[]
  readonly profile: string | undefined
  readonly object: string
  /** Why the original command must run, locally and uncached, if it must. */
  readonly uncachedReason: UncachedReason | undefined
}

export const operandsOf = ({
  module,
  index,
  object,
}: Pick<BackEnd, 'module' | 'index' | 'object'>): string[] => [
  module,
  `-fthinlto-index=${index}`,
  '-o',
  object,
]

/** Names a module alike in every link: lld extracts a member to a file such as `libx.a(f.o at 84).2.7E3E.o`. */
export function moduleNameOf(path: string): string {
  const [, member] = /^(.+\(.+) at \d+\)\.\d+\.\w+\.o$/s.exec(basename(path)) ?? []
  return member === undefined ? path : `${member})`
}

/** Makes a path absolute without normalizing it, because `..` may follow a symlink. */
export const pathFrom = (cwd: string, path: string): string =>
  path.startsWith('/') ? path : `${cwd}/${path}`

/** Throws MESH0002. */
export function readJobFile(path: string): BackEnd[] {
  const { common, jobs } = parse(path)
  const profile = common.args
    .findLast((one) => one.startsWith(PROFILE_OPTION))
    ?.slice(PROFILE_OPTION.length)
  const isPortable = (option: string, at: number): boolean =>
    common.args[at] === '-mllvm'
      ? PORTABLE_LLVM_OPTION.test(option)
      : PORTABLE_OPTION.test(option) || option === '-mllvm' || option === PROFILE_OPTION + profile
  const refused = common.args.slice(1).find((option, at) => !isPortable(option, at))
  return jobs.map(({ args, inputs: [module, index, ...imports], outputs: [object, ...others] }) => {
    const isUsual =
      others.length === 0 &&
      common.inputs.every((input) => input === profile) &&
      args.join('\0') === operandsOf({ module, index, object }).join('\0')
    const unusual = isUsual ? undefined : because('unknownLinkerJob')
    return {
      module,
      index,
      imports,
      profile,
      object,
      words: [...common.args, ...args],
      common: common.args,
      linkerOutput: common.linker_output,
      uncachedReason: refused === undefined ? unusual : because('option', refused),
    }
  })
}

function parse(path: string): z.infer<typeof JobFile> {
  try {
    return parseWith(JobFile, JSON.parse(readFileSync(path, 'utf8')), 'job file')
  } catch (error) {
    throw new MeshError('MESH0002', `the job file of lld cannot be read: ${messageOf(error)}`, {
      where: path,
      hints: ['lld runs this command itself; see mesh thinlto --help'],
    })
  }
}
