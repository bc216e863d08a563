/** Relative links in the documents lead to files and headings that exist. */
import assert from 'node:assert/strict'
import { existsSync, globSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'

const root = join(import.meta.dirname, '../..')

const proseOf = (path: string): string =>
  readFileSync(join(root, path), 'utf8').replaceAll(/^```.*?^```$/gms, '')

/** Returns a page's heading anchors as GitHub generates them. */
const anchorsOf = (path: string): string[] =>
  [...proseOf(path).matchAll(/^#+ (.+)$/gm)].map(([, heading = '']) =>
    heading
      .toLowerCase()
      .replaceAll(/[^\w -]/g, '')
      .replaceAll(' ', '-'),
  )

test('docs: each relative link points to an existing file and heading', () => {
  const wrong: string[] = []
  let count = 0
  for (const page of globSync(['*.md', 'docs/**/*.md'], { cwd: root }))
    for (const [link, file = '', anchor] of proseOf(page).matchAll(
      /\]\((?!https?:)([^)#]*)(?:#([^)]+))?\)/g,
    )) {
      count += 1
      const target = file === '' ? page : join(dirname(page), file)
      const isThere =
        existsSync(join(root, target)) &&
        (anchor === undefined || anchorsOf(target).includes(anchor))
      if (!isThere) wrong.push(`${page}: ${link}`)
    }
  assert.deepEqual(wrong, [])
  assert(count > 100, `${count} links`)
})

for (const folder of ['docs', 'docs/adr'])
  test(`docs: the index of ${folder} links to each of its pages`, () => {
    const index = proseOf(`${folder}/README.md`)
    const pages = globSync('*.md', { cwd: join(root, folder) })
    assert.deepEqual(
      pages.filter((page) => !index.includes(`](${page})`)),
      ['README.md'],
    )
  })
