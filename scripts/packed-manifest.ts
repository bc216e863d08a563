/**
 * `package.json` as it is in the package: without the dependencies that are joined into `dist/`, of which npm would
 * install two hundred packages. npm reads the file while it packs; with `--restore` the one of the checkout comes back.
 */
import { copyFileSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { z } from 'zod'
import { OUTSIDE } from '../src/install/installation.ts'

type Manifest = Readonly<Record<string, unknown>>
const Texts = z.record(z.string(), z.string())

const ROOT = join(import.meta.dirname, '..')
const PATH = join(ROOT, 'package.json')
const SAVED = join(ROOT, 'node_modules/.cache/mesh/package.json')
/** The declarations of `@buildmesh/mesh/api` import types from this package. */
const OF_TYPES = 'zod'

function packedManifest(manifest: Manifest): Manifest {
  const dependencies = Object.entries(Texts.parse(manifest['dependencies']))
  return {
    ...manifest,
    scripts: { postinstall: Texts.parse(manifest['scripts'])['postinstall'] },
    dependencies: Object.fromEntries(
      dependencies.filter(([name]) => name === OF_TYPES || OUTSIDE.includes(name)),
    ),
    // JSON has no undefined values.
    devDependencies: undefined,
  }
}

if (import.meta.main) {
  const manifest = z.record(z.string(), z.unknown()).parse(JSON.parse(readFileSync(PATH, 'utf8')))
  const isPacked = manifest['devDependencies'] === undefined
  if (process.argv.includes('--restore')) {
    if (isPacked && existsSync(SAVED)) copyFileSync(SAVED, PATH)
  } else if (!isPacked) {
    mkdirSync(dirname(SAVED), { recursive: true })
    copyFileSync(PATH, SAVED)
    writeFileSync(PATH, `${JSON.stringify(packedManifest(manifest), undefined, 2)}\n`)
  }
}
