/**
 * `npm run package:file -- FILE [x64|arm64]`: makes mesh as one file, from this checkout and packages of the
 * registry alone.
 */
import { createWriteStream, mkdirSync, renameSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { packSelfExtractingFile } from '../src/install/single-file.ts'
import { buildDist } from './build-dist.ts'
import { pinnedNode, VERSION, withArch } from './packaging.ts'

const ROOT = join(import.meta.dirname, '..')

const [out, arch] = withArch(process.argv.slice(2), 'npm run package:file -- FILE')
using dist = await buildDist(ROOT, [arch])
const node = pinnedNode(arch)
const options = { arch, version: VERSION, node, dist: dist.path }
// A running root may serve the file at any time.
const draft = `${out}.part`
mkdirSync(dirname(out), { recursive: true })
await pipeline(
  await packSelfExtractingFile(ROOT, options),
  createWriteStream(draft, { mode: 0o755 }),
)
renameSync(draft, out)
