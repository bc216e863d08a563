/**
 * Lists the precompiled headers and the bitcode that were made from a secret, so that no later job uploads them. They are
 * known by digest, because builds copy them into archives. The list is no part of the cache, which may be off or cleared.
 */
import { existsSync, mkdirSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { CompileSettings } from '../local/settings.ts'

/** Each of the 256 directories drops its oldest entry beyond this. */
const ENTRIES_PER_DIRECTORY_MAX = 1_024

const topOf = ({ directory }: CompileSettings): string => `${directory}/secret-outputs`
const directoryOf = (settings: CompileSettings, digest: Digest): string =>
  `${topOf(settings)}/${digest.slice(0, 2)}`

export function listSecretOutput(settings: CompileSettings, bytes: Buffer): void {
  // No job takes a native object as an input.
  if (bytes.toString('latin1', 1, 4) === 'ELF') return
  const digest = sha256(bytes)
  const directory = directoryOf(settings, digest)
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  writeFileSync(`${directory}/${digest}`, '')
  const paths = readdirSync(directory).map((name) => `${directory}/${name}`)
  if (paths.length <= ENTRIES_PER_DIRECTORY_MAX) return
  const entries = paths.map((path) => ({
    path,
    atMs: statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? 0,
  }))
  for (const { path } of entries
    .toSorted((a, b) => b.atMs - a.atMs)
    .slice(ENTRIES_PER_DIRECTORY_MAX))
    rmSync(path, { force: true })
}

/** Returns an input that is on the list. */
export function findSecretOutput<
  T extends { readonly path: string; readonly digest?: Digest | undefined },
>(settings: CompileSettings, inputs: readonly T[]): T | undefined {
  if (!existsSync(topOf(settings))) return undefined
  return inputs.find(
    ({ path, digest }) =>
      digest !== undefined &&
      !/\.h(?:pp)?$/.test(path) &&
      existsSync(`${directoryOf(settings, digest)}/${digest}`),
  )
}
