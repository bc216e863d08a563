/** Adds mesh as the distributor to a link by clang, where lld can distribute that link without dropping an option. */
import { basename } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { BuildLog, loggedReason } from '../build/build-log.ts'
import { findEnclosingBuild } from '../build/identity.ts'
import { settingsEnvOf } from '../build/wrapper.ts'
import { isCompiler } from '../cc/command/compile-command.ts'
import { expandResponseFiles } from '../cc/command/response-files.ts'
import { MESH } from '../cc/launcher-writer.ts'
import { runCompiler } from '../local/run-compiler.ts'
import { settingsOf } from '../local/settings.ts'
import { because } from '../local/local-reason.ts'

/** Version 21 has the distributor interface, but cannot distribute the members of archives. */
const LLVM_VERSION_MIN = 22
const NO_LINK = /^(?:-[cES]|-MM?|-###|-fsyntax-only|conftest\..*|cmTC_\w+)$/
const LTO_OPTION =
  /^--?(?:plugin-opt|mllvm|(?:no-)?(?:fat-)?lto|thinlto|opt-remarks|load-pass-plugin|save-temps|time-trace|r$|relocatable)/
/** Matches the LTO options that lld passes on to the back ends, or that do not concern them. */
const KEPT_OPTION = new RegExp(
  `^--?(?:${[
    String.raw`plugin-opt=(?:thinlto|O\d|(?:mcpu|jobs|sample-profile)=.*|-(?:function|data)-sections=1|-debugger-tune=gdb)`,
    String.raw`(?:plugin-opt|mllvm)=--?import-[\w-]+=[\d.]+`,
    String.raw`lto-(?:O\d|(?:sample-profile|partitions)=.*)`,
    'thinlto-(?:jobs|cache-dir|cache-policy)=.*',
  ].join('|')})$`,
)
/** lld does not pass on the CPU. On these targets each function records it, and it does not select the ABI. */
const TARGETS = /^(?:x86_64|aarch64)-.*linux/

/** Returns the options to append to a compiler command. Records the reason if a ThinLTO link stays in the linker. */
export async function distributorOptionsFor(
  context: Context,
  expanded: readonly string[],
  words: readonly string[],
): Promise<string[]> {
  if (
    !isCompiler(words[0] ?? '') ||
    !expanded.includes('-flto=thin') ||
    expanded.some((word) => NO_LINK.test(word) || word === '--')
  )
    return []
  const { distributesThinLto, directory } = settingsOf(settingsEnvOf(context))
  if (!distributesThinLto) return []
  const planned = await runCompiler(context, [...words, '-###'])
  const printed = planned?.code === 0 ? planned.stderr.toString() : ''
  const quoted =
    printed
      .match(/^ ".*/gm)
      ?.at(-1)
      ?.match(/"(?:\\.|[^"\\])*"/g) ?? []
  const linker = quoted.map((word) => word.slice(1, -1).replaceAll(/\\(.)/g, '$1'))
  if (
    !linker.includes('-plugin-opt=thinlto') ||
    linker.some((word) => word.startsWith('--thinlto-distributor'))
  )
    return []
  const obstacle = await obstacleOf(context, linker, printed)
  if (obstacle === undefined)
    return [`-fthinlto-distributor=${MESH}`, '-Xthinlto-distributor=thinlto']
  const { id, name } = findEnclosingBuild(context)
  const log = new BuildLog(directory, id)
  log.begin(name)
  log.add({
    file: linker[linker.indexOf('-o') + 1] ?? '',
    outcome: 'local',
    ...loggedReason(because('thinLtoInLinker', obstacle)),
    atWallMs: context.clock.wallMs(),
  })
  return []
}

async function obstacleOf(
  context: Context,
  linker: readonly string[],
  driver: string,
): Promise<string | undefined> {
  const [program = ''] = linker
  const clang = /clang version (\d+)/.exec(driver)?.[1]
  if (!(Number(clang) >= LLVM_VERSION_MIN))
    return `clang ${clang} is older than ${LLVM_VERSION_MIN}`
  const version = (await runCompiler(context, [program, '--version']))?.stdout.toString() ?? ''
  if (/\bLLD (\d+)/.exec(version)?.[1] !== clang) return `${basename(program)} is not lld ${clang}`
  const target = /^Target: (.*)/m.exec(driver)?.[1] ?? ''
  if (!TARGETS.test(target) || target.includes('android')) return `the target is ${target}`
  const all = expandResponseFiles(linker, context.cwd)?.words
  if (all === undefined) return 'a response file is too large or unreadable'
  // lld 22 garbles such paths in the summary index.
  const garbled = all.slice(1).find((word) => /[^ -~]/.test(word))
  if (garbled !== undefined) return `${garbled} is not ASCII`
  const dropped = all
    .map((word, at) => (/^--?(?:mllvm|plugin-opt)$/.test(word) ? `${word}=${all[at + 1]}` : word))
    .find((word) => LTO_OPTION.test(word) && !KEPT_OPTION.test(word) && !/^-lto[^-=]/.test(word))
  return dropped && `lld does not distribute ${dropped}`
}
