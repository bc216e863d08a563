/**
 * The two tiers of tests. The core is what `npm test` runs, and every other test is extended.
 *
 * Tests in `test/e2e` and `test/compat` are extended unless they are tagged `@core`. All others are in the core unless
 * they are tagged `@slow`, `@tools` or `@root`. A tag stands in the title of a test or suite, or, for all tests of a
 * file, in the file's first comment.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './checkout.ts'

export const TIERS = ['core', 'extended'] as const
export type Tier = (typeof TIERS)[number]

const END_TO_END = /^test\/(?:e2e|compat)\//
/** The tags that move a test out of its folder's tier. */
const TAGS = { core: / @(?:slow|tools|root)\b/, extended: / @core\b/ } as const

/** The tests of a file that belong to a tier. `tag` matches titles. */
export type Selection =
  | { readonly kind: 'none' | 'all' }
  | { readonly kind: 'with' | 'without'; readonly tag: RegExp }

const folderTierOf = (file: string): Tier => (END_TO_END.test(file) ? 'extended' : 'core')
const textOf = (file: string): string => readFileSync(join(ROOT, file), 'utf8')

export function selectionOf(file: string, tier: Tier): Selection {
  const tag = TAGS[folderTierOf(file)]
  const isFolderTier = tier === folderTierOf(file)
  const text = textOf(file)
  const [comment = ''] = /^\/\*\*.*?\*\//s.exec(text) ?? []
  if (tag.test(comment)) return { kind: isFolderTier ? 'none' : 'all' }
  if (isFolderTier) return { kind: 'without', tag }
  return tag.test(text) ? { kind: 'with', tag } : { kind: 'none' }
}

/** Returns the tier of a top-level test. */
export function tierOf(file: string, title: string): Tier {
  const selection = selectionOf(file, 'core')
  const isCore =
    'tag' in selection
      ? selection.tag.test(title) === (selection.kind === 'with')
      : selection.kind === 'all'
  return isCore ? 'core' : 'extended'
}

/** Returns the closing lines of a run of the core. */
export function describeLeftOut(files: readonly string[]): string {
  const extended = files.filter((file) => selectionOf(file, 'extended').kind !== 'none')
  const endToEnd = extended.filter((file) => END_TO_END.test(file))
  const tagged = (tag: string): number =>
    extended.filter((file) => !END_TO_END.test(file) && textOf(file).includes(` ${tag}`)).length
  return [
    'This was the core. It left out:',
    `  most end-to-end and compatibility tests, in ${endToEnd.length} files of test/e2e and test/compat`,
    `  tests tagged @slow, in ${tagged('@slow')} files`,
    `  tests tagged @tools, which need more than make and a C compiler, in ${tagged('@tools')} files`,
    `  tests tagged @root, which need privileges, in ${tagged('@root')} files`,
    'To run those:             npm run test:extended',
    'To run everything:        npm run test:all [-- --shard 1/3]',
    'To run all of one folder: npm test -- test/store',
  ].join('\n')
}
