/** Resolves `-march=native` and `-mtune=native` on this machine, so that a worker with another CPU gives the same object. */
import { mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { CompileCommand } from '../command/compile-command.ts'

export const NATIVE_SPECS_IN_IMAGE = '/.mesh-native.specs'
const FEATURE = / "-target-feature" "([^"]+)"/g

export interface NativeCpu {
  /** Arguments that override the detection when they are appended to the command. */
  readonly words: readonly string[]
  /** For gcc, the text of the file at NATIVE_SPECS_IN_IMAGE. */
  readonly specs?: string
  /** The commands that the driver plans with these arguments. */
  readonly planned: string
  /** Whether clang gets a feature twice, which changes a precompiled header but not an object. */
  readonly repeatsFeatures?: boolean
}

interface Driver {
  readonly isClang: boolean
  /** The commands that the driver plans for the unchanged command. */
  readonly planned: string
  /** Returns the commands that the driver plans with further arguments. */
  readonly planWith: (words: readonly string[]) => Promise<string>
  readonly dumpSpecs: () => Promise<string>
}

export const nativeOptionsOf = ({ options }: CompileCommand): string[] =>
  options.filter((option) => /^-m.*=native\b/.test(option))

/** Returns undefined unless the driver confirms that the replacement is equivalent. Only x86 has such a replacement. */
export async function resolveNativeCpu(
  command: CompileCommand,
  driver: Driver,
): Promise<NativeCpu | undefined> {
  const options = nativeOptionsOf(command)
  if (options.length === 0 || command.language === 'assembler-with-cpp') return undefined
  if (!options.every((option) => /^-m(?:arch|tune)=native$/.test(option))) return undefined
  return await (driver.isClang ? resolveForClang(options, driver) : resolveForGcc(driver))
}

/** Replaces the spec that detects the CPU. Plain options would reach cc1 in another order, which debug information records. */
async function resolveForGcc({
  planned,
  planWith,
  dumpSpecs,
}: Driver): Promise<NativeCpu | undefined> {
  if (!/^\*cc1_cpu:\n.*local_cpu_detect/m.test(await dumpSpecs())) return undefined
  const [, detected = ''] = / \/dev\/null((?: "?-m\S+| --param \S+)*)/.exec(planned) ?? []
  const specs = `*cc1_cpu:\n%>march=native %>mtune=native${detected.replaceAll('"', '')}\n\n`
  using directory = mkdtempDisposableSync(join(tmpdir(), 'mesh-cc-'))
  const path = join(directory.path, 'specs')
  writeFileSync(path, specs)
  if ((await planWith([`-specs=${path}`])) !== planned) return undefined
  return { words: [`-specs=${NATIVE_SPECS_IN_IMAGE}`], specs, planned }
}

async function resolveForClang(
  options: readonly string[],
  { planned, planWith }: Driver,
): Promise<NativeCpu | undefined> {
  if (!/"-triple" "(?:x86_64|i\d86)-/.test(planned)) return undefined
  const [, cpu] = /"-target-cpu" "([^"]+)"/.exec(planned) ?? []
  const [, tuned = cpu] = /"-tune-cpu" "([^"]+)"/.exec(planned) ?? []
  const features = options.includes('-march=native')
    ? [...planned.matchAll(FEATURE)].map(([, feature = '']) => feature)
    : []
  const words = [
    ...options.map((option) => (option === '-march=native' ? `-march=${cpu}` : `-mtune=${tuned}`)),
    ...features.flatMap((feature) => ['-Xclang', '-target-feature', '-Xclang', feature]),
  ]
  const replaced = await planWith(words)
  if (replaced.replaceAll(FEATURE, '') !== planned.replaceAll(FEATURE, '')) return undefined
  return { words, planned: replaced, repeatsFeatures: replaced.length !== planned.length }
}
