/** A temporary directory of small files, shared by the tests of a file. */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { after } from 'node:test'

/** Creates a directory from a map of paths to contents, and removes it after the tests. */
export function directoryWith(texts: Readonly<Record<string, string>>): string {
  const top = mkdtempSync(join(tmpdir(), 'mesh-files-'))
  after(() => rmSync(top, { recursive: true }))
  for (const [path, text] of Object.entries(texts)) {
    mkdirSync(dirname(join(top, path)), { recursive: true })
    writeFileSync(join(top, path), text)
  }
  return top
}
