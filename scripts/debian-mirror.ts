/**
 * debian-mirror.ts DIRECTORY SOURCE...: copies a part of this machine's Debian mirror, for tests and benchmarks without
 * network. It has the signed indexes, and the files needed to build the source packages and to install the results.
 */
import { execSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { Apt, machineMirror } from '../examples/debian/apt.ts'
import { parseDescription } from '../src/cli/graph-file/parse-description.ts'
import { readGraphFile } from '../src/cli/graph-file/read-graph-file.ts'

const [directory, ...names] = process.argv.slice(2)
if (directory === undefined) throw new Error('usage: debian-mirror.ts DIRECTORY SOURCE...')
const shell = (script: string): string => execSync(script, { encoding: 'utf8' }).trim()
const site = machineMirror()
const suite = process.env['SUITE'] ?? 'bookworm'

Object.assign(process.env, { MIRROR: site, PACKAGES: names.join(' ') })
const { parsedFile } = await readGraphFile(
  { cwd: import.meta.dirname, stdin: process.stdin },
  '../examples/debian/graph.ts',
)
using apt = new Apt(site, `${suite} main`)
const installed = await apt.closure([
  ...['?priority(required)', 'apt', 'usrmerge'],
  ...names.map((name) => `?source-package(^${name}$)`),
])
const pool = new Set([
  ...Object.values(parseDescription(parsedFile).sources ?? {}).flatMap(({ urls }) => urls),
  ...installed.map(({ url }) => url),
])
const indexes = [
  'InRelease',
  'main/source/Sources.xz',
  `main/binary-${shell('dpkg --print-architecture')}/Packages.xz`,
]

const pathOf = (url: string): string => join(directory, decodeURIComponent(url.slice(site.length)))
const urls = [
  ...[...pool].filter((url) => !existsSync(pathOf(url))),
  ...indexes.map((index) => `${site}/dists/${suite}/${index}`),
]
const CURL = `curl --fail --location --retry 3 --remove-on-error --create-dirs --parallel --parallel-max 8 --no-progress-meter`
execSync(`${CURL} --write-out '%{onerror}%{stderr}%{url}\\n' --config -`, {
  input: urls.map((url) => `url = "${url}"\noutput = "${pathOf(url)}"\n`).join(''),
  stdio: ['pipe', 'inherit', 'inherit'],
})
