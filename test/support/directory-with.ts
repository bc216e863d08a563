/** A directory of small files for all tests of a file. */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { after } from 'node:test'

/** Writes the texts by their paths into a new directory, which is removed after the tests. */
export function directoryWith(texts: Readonly<Record<string, string>>): string {
  const top = mkdtempSync(join(tmpdir(), 'mesh-files-'))
  after(() => rmSync(top, { recursive: true }))
  for (const [path, text] of Object.entries(texts)) {
    mkdirSync(dirname(join(top, path)), { recursive: true })
    writeFileSync(join(top, path), text)
  }
  return top
}
