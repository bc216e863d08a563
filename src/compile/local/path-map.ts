/** The setting with which a checkout makes compilers record its paths in the same way on every machine (docs/compile-path.md). */
import { readFileSync, statSync, type Stats } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import * as z from 'zod'
import { BoundedMap } from '../../base/bounded-map.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { parseTomlValue } from '../../formats/toml-value.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'

export const CHECKOUT_FILE = '.mesh-cc.toml'
export const MAP_SETTING = 'map-paths = true'

/** Why a checkout at another path cannot share a compile's result. Only a reason that code acts on has an id. */
export interface Tie {
  readonly text: string
  readonly id?: string | undefined
}
/** The tie that the setting would end. */
export const UNMAPPED: Tie = { id: 'unmapped', text: 'paths that are not mapped' }

/** The name that compilers record for the top of the checkout. */
export const MAPPED_TOP = '.'
const STICKY = 0o1000
const FILE_BYTES_MAX = 64 * 1024
const BUILD_DIRECTORIES_MAX = 64
/** The files in which cmake and meson record the source directory of a build directory. */
const SOURCE_RECORDS = [
  ['CMakeCache.txt', /^CMAKE_HOME_DIRECTORY:INTERNAL=(\/.*)$/m],
  ['meson-info/meson-info.json', /"source": "(\/[^"\\]*)"/],
] as const

export const PathMapping = z.object({ from: z.string(), to: z.string() })
export type PathMapping = z.infer<typeof PathMapping>

/** Other keys are ignored, since a team may use several versions of mesh. */
const CheckoutFile = z.object({ 'map-paths': z.boolean() })

export interface Checkout {
  readonly top: string
  readonly mapsPaths: boolean
}

/** The source directory in each of SOURCE_RECORDS, by the file's path and time. */
const sourceDirectories = new BoundedMap<string, string>(BUILD_DIRECTORIES_MAX)

const statOf = (...segments: string[]): Stats | undefined =>
  ifAccessible(() => statSync(join(...segments), { throwIfNoEntry: false }), 'ENAMETOOLONG')

function* directoriesFrom(start: string): Generator<string> {
  for (let at = start; at !== dirname(at); at = dirname(at)) yield at
}

/**
 * Returns the checkout with a setting that contains `start`, for a compile in `cwd`. The nearest file decides whether
 * paths are mapped. The outermost one is the top, so that a submodule's file does not narrow it. Throws MESH0002.
 */
export function findCheckout(start: string, cwd = start): Checkout | undefined {
  let found: Checkout | undefined
  for (const top of directoriesFrom(start)) {
    const file = statOf(top, CHECKOUT_FILE)
    // Anybody may have put a file into a directory such as /tmp.
    const hasFile = file?.isFile() === true && (statSync(top).mode & STICKY) === 0
    if (hasFile && !mapsPaths(join(top, CHECKOUT_FILE), file.size))
      return found ?? { top, mapsPaths: false }
    if (hasFile) found = { top, mapsPaths: true }
    const git = statOf(top, '.git')
    // A clone that is built from outside, as those of FetchContent are, belongs to the checkout around it.
    const isOwnClone = git?.isDirectory() === true && hasFile && commonDirectoryOf(top, cwd) === top
    if (isOwnClone || (git?.isFile() === true && isWorktree(top))) break
  }
  return found
}

/** Tells a linked worktree of git from a submodule, which also has a file `.git`. */
function isWorktree(top: string): boolean {
  const [, directory] = /^gitdir: (.+)/.exec(readOrEmptySync(top, '.git')) ?? []
  return directory !== undefined && statOf(resolve(top, directory), 'commondir') !== undefined
}

/** Returns the checkout of the outermost build directory around `cwd` that has one. Throws MESH0002. */
export function findCheckoutOfBuild(cwd: string): Checkout | undefined {
  for (const directory of directoriesFrom(cwd).toArray().toReversed())
    for (const [name, pattern] of SOURCE_RECORDS) {
      const file = statOf(directory, name)
      if (file?.isFile() !== true || (statSync(directory).mode & STICKY) !== 0) continue
      const key = `${file.ctimeMs} ${directory}/${name}`
      const source =
        sourceDirectories.get(key) ?? pattern.exec(readOrEmptySync(directory, name))?.[1] ?? '/'
      sourceDirectories.setNewest(key, source)
      const checkout = findCheckout(source)
      if (checkout !== undefined) return checkout
    }
  return undefined
}

/** Compilers disagree on which `=` divides their option, so a path with one is not mapped. */
export const mappedTopOf = (checkout: Checkout | undefined): string | undefined =>
  checkout?.mapsPaths === true && !checkout.top.includes('=') ? checkout.top : undefined

function mapsPaths(path: string, size: number): boolean {
  let problem = 'map-paths is missing, or is not true or false'
  try {
    if (size > FILE_BYTES_MAX) throw new Error(`the file has ${size} bytes`)
    const text = readFileSync(path, 'utf8').replace(/^\uFEFF/, '')
    const { data } = CheckoutFile.safeParse(parseTomlValue(text))
    if (data !== undefined) return data['map-paths']
  } catch (error) {
    problem = messageOf(error)
  }
  throw new MeshError('MESH0002', `${path}: ${problem}`, {
    hints: [`the file needs one line: ${MAP_SETTING}`],
  })
}

/** Returns the deepest directory that contains all the absolute paths; the empty string for the root. */
export function commonDirectoryOf(first: string, ...others: readonly string[]): string {
  let common = first
  for (const path of others)
    while (common !== '/' && !`${path}/`.startsWith(`${common}/`)) common = dirname(common)
  return common === '/' ? '' : common
}
