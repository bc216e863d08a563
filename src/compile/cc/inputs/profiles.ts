/** Predicts the profiles that a compile reads although its command line does not name them. */
import { basename, resolve } from 'node:path'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import type { CompileCommand } from '../command/compile-command.ts'

const USES_PROFILE = /^-f(?:profile-(?:instr-)?use|branch-probabilities|auto-profile)(?:=|$)/
const DIRECTORY = /^-fprofile-(?:dir|use|instr-use)=(.+)$/s

/** Returns candidate paths, which need not exist. */
export function profilesOf(
  { options, object }: CompileCommand,
  { cwd, isClang }: { readonly cwd: string; readonly isClang: boolean },
): string[] {
  if (!options.some((option) => USES_PROFILE.test(option))) return []
  const directories = options.flatMap((option) => DIRECTORY.exec(option)?.[1] ?? [])
  if (isClang) return ['.', ...directories].map((one) => `${one}/default.profdata`)
  const counts = `${object.replace(/\.[^./]*$/, '')}.gcda`
  // In a profile directory, gcc names a file after the object's path, with `#` for each slash.
  const mangledIn = (directory: string): string[] =>
    (ifAccessible(() => readdirOrEmptySync(resolve(cwd, directory))) ?? []).filter((name) =>
      `#${name}`.endsWith(`#${basename(counts)}`),
    )
  return [
    counts,
    'fbdata.afdo',
    ...directories.flatMap((one) => [counts, ...mangledIn(one)].map((name) => `${one}/${name}`)),
  ]
}
