/** Reads a directory as an image, with and without skipping unreadable files, and prints the results. */
import { MeshError } from '../../../src/base/errors.ts'
import { hashingSink } from '../../../src/files/ingest.ts'
import { SkippedFiles } from '../../../src/files/image/skipped-files.ts'
import { readDirectory } from '../../../src/files/image/read-directory.ts'

const root = process.argv[2] ?? ''
const sink = hashingSink(() => undefined)
const told: { code?: string; hints?: readonly string[]; counts?: unknown } = {}
try {
  await readDirectory({ sink, leftOut: new SkippedFiles() }, root, { skipsUnreadable: false })
} catch (error) {
  if (!(error instanceof MeshError)) throw error
  told.code = error.code
  told.hints = error.hints
}
const leftOut = new SkippedFiles()
await readDirectory({ sink, leftOut }, root, { skipsUnreadable: true })
told.counts = leftOut.counts
process.stdout.write(JSON.stringify(told))
