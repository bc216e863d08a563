/** ARCHITECTURE.md names files and functions that exist. */
import assert from 'node:assert/strict'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'

const root = join(import.meta.dirname, '../..')
const BYTES_MAX = 11_500

test('docs: ARCHITECTURE.md is short, and the files and functions that it names exist', () => {
  const page = readFileSync(join(root, 'ARCHITECTURE.md'), 'utf8')
  const wrong: string[] = []
  let count = 0
  for (const [, path = '', name] of page.matchAll(
    /`((?:src|test|bench|scripts)\/[\w./-]+?)(?::(\w+))?`/g,
  )) {
    count += 1
    if (!existsSync(join(root, path))) wrong.push(`${path} does not exist`)
    else if (
      name !== undefined &&
      !new RegExp(`^(?:.* )?#?${name}(?:<.*>)?\\(`, 'm').test(
        readFileSync(join(root, path), 'utf8'),
      )
    )
      wrong.push(`${path} has no function ${name}`)
  }
  assert.deepEqual(wrong, [])
  assert(count > 30, `${count} names`)
  const bytes = Buffer.byteLength(page)
  assert(
    bytes <= BYTES_MAX,
    `${bytes} bytes; at most ${BYTES_MAX}: details belong to docs/internals.md`,
  )
})
