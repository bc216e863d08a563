/** Lists the libraries that are compiled into the bundle, which `npm ls` and `npm audit` do not show to users. */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Metafile } from 'esbuild'
import { z } from 'zod'

const Manifest = z.object({ name: z.string(), version: z.string(), license: z.string() })
const PACKAGE_DIRECTORY = /^.*node_modules\/(?:@[^/]+\/)?[^/]+/

/** Writes a CycloneDX bill of materials and the licences into `dist`. */
export function writeBundledPackages(dist: string, bundles: readonly Metafile[]): void {
  const inputs = bundles.flatMap((each) => Object.keys(each.inputs))
  const directories = new Set(inputs.flatMap((path) => PACKAGE_DIRECTORY.exec(path) ?? []))
  const packages = new Map(
    [...directories].toSorted().map((directory) => {
      const read = (file: string): string => readFileSync(join(directory, file), 'utf8')
      const manifest = Manifest.parse(JSON.parse(read('package.json')))
      const texts = readdirSync(directory)
        .filter((file) => /^(?:licen[cs]e|notice)/i.test(file))
        .map(read)
      return [`${manifest.name}@${manifest.version}`, { ...manifest, texts }]
    }),
  )
  const components = [...packages].map(([id, { name, version, license }]) => ({
    type: 'library',
    name,
    version,
    purl: `pkg:npm/${id.replace(/^@/, '%40')}`,
    licenses: [{ expression: license }],
  }))
  const bill = { bomFormat: 'CycloneDX', specVersion: '1.5', version: 1, components }
  writeFileSync(join(dist, 'bundled.cdx.json'), `${JSON.stringify(bill, undefined, 2)}\n`)
  const licences = [...packages].flatMap(([id, { license, texts }]) => [
    `==== ${id}: ${license}\n`,
    ...texts,
  ])
  writeFileSync(join(dist, 'LICENSES.txt'), licences.join('\n'))
}
