/** The sets of Guix packages that `.ci/release collections` builds, and the files that describe them. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { GuixMachine } from '../support/guix.ts'
import { COLLECTION } from '../support/needs.ts'

export const ARCHIVE_PORT = 8099
/** The first host of a `Lan`. The address is fixed, since a reused store has its logs by derivations that contain it. */
const ARCHIVE_URL = `http://10.232.0.1:${ARCHIVE_PORT}`

/** Debian 12 has these in the versions of Guix 1.5, but for hello. Guix patches tinyxml and libaio. */
export const BASE_PACKAGES = ['hello', 'attr', 'acl', 'tinyxml', 'libaio', 'shadow', 'coreutils']
const SHORT = ['attr', 'acl', 'tinyxml', 'profile', 'graft']

/** The limits of one build, on both sides. */
export const TIMEOUT_S = 3_600
export const MAX_SILENT_S = 600

export interface Draw {
  readonly seed: string
  readonly count: number
  /** The limit for the archives of a package and of its inputs together. */
  readonly bytes: number
}

function drawOf(env: NodeJS.ProcessEnv): Draw | undefined {
  const { MESH_COLLECTIONS_SEED: seed, MESH_COLLECTIONS_COUNT: count = '30' } = env
  const { MESH_COLLECTIONS_KIB: kib = '512' } = env
  if (seed === undefined) return undefined
  if (!/^\w+ [1-9]\d* [1-9]\d*$/.test(`${seed} ${count} ${kib}`))
    throw new Error(
      `MESH_COLLECTIONS_SEED must be a word, and _COUNT and _KIB numbers; they are ${seed}, ${count} and ${kib}`,
    )
  return { seed, count: Number(count), bytes: Number(kib) * 1024 }
}

export const DRAW = drawOf(process.env)
export const IS_SHORT = process.env['MESH_COLLECTIONS_SHORT'] === '1'
export const SET = DRAW ? `draw-${DRAW.seed}-${DRAW.count}-${DRAW.bytes}` : 'base'

/** `archives` is the file that recipes.scm reads, and `packages` has the names that were drawn. */
export const fileOf = (set: string, kind: 'archives' | 'packages'): string =>
  join(COLLECTION, `${set}.${kind}`)

export function namesOfSet(): string[] {
  if (DRAW) return readFileSync(fileOf(SET, 'packages'), 'utf8').trim().split('\n')
  return IS_SHORT ? SHORT : [...BASE_PACKAGES, 'profile', 'graft']
}

/** Runs a command of recipes.scm, and returns the words of each line by its first word. */
export async function askRecipes(
  guix: GuixMachine,
  archives: string,
  command: readonly (string | number)[],
): Promise<{ rows: Map<string, string[]>; messages: string }> {
  const script = join(import.meta.dirname, 'recipes.scm')
  const words = [script, COLLECTION, ARCHIVE_URL, archives, ...command].map((word) => `'${word}'`)
  const { code, stdout, stderr } = await guix.run(`guix repl -- ${words.join(' ')}`)
  if (code !== 0) throw new Error(`recipes.scm exited with ${code}:\n${stderr.slice(-4000)}`)
  const lines = stdout.match(/.+/g)?.map((line) => line.split(' ')) ?? []
  return { rows: new Map(lines.map(([name = '', ...rest]) => [name, rest])), messages: stderr }
}
