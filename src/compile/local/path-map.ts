/** The setting with which a checkout makes compilers record its paths in the same way on every machine (ADR 53). */
import { readFileSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import * as z from 'zod'
import { MeshError, messageOf } from '../../base/errors.ts'
import { parseTomlValue } from '../../formats/toml-value.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'

export const CHECKOUT_FILE = '.mesh-cc.toml'
export const MAP_SETTING = 'map-paths = true'
/** The reason why a compile is tied to its checkout's path, if the setting would end that. */
export const UNMAPPED = 'paths that are not mapped'
/** The name that compilers record for the top of the checkout. */
export const MAPPED_TOP = '.'
const STICKY = 0o1000
const FILE_BYTES_MAX = 64 * 1024

export const PathMapping = z.object({ from: z.string(), to: z.string() })
export type PathMapping = z.infer<typeof PathMapping>

/** Other keys are ignored, since a team may use several versions of mesh. */
const CheckoutFile = z.object({ 'map-paths': z.boolean() })

/** Returns the setting of each file at or above `start`, the outermost first. Throws MESH0002 for a malformed file. */
export function checkoutFilesAbove(
  start: string,
): { readonly top: string; readonly isOn: boolean }[] {
  const found = []
  for (let top = start; top !== dirname(top); top = dirname(top)) {
    const path = join(top, CHECKOUT_FILE)
    const file = ifAccessible(() => statSync(path, { throwIfNoEntry: false }), 'ENAMETOOLONG')
    // Anybody may have put a file into a directory such as /tmp.
    if (file?.isFile() === true && (statSync(top).mode & STICKY) === 0)
      found.unshift({ top, isOn: mapsPaths(path, file.size) })
  }
  return found
}

/** Returns the outermost directory whose file turns the mapping on, so that a submodule's file does not narrow it. */
export function findMappedTop(start: string): string | undefined {
  const top = checkoutFilesAbove(start).find(({ isOn }) => isOn)?.top
  // Compilers disagree on which `=` divides their option.
  return top?.includes('=') === true ? undefined : top
}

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
