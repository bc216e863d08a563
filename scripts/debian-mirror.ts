/**
 * debian-mirror.ts DIRECTORY SOURCE...: copies a part of this machine's Debian mirror, for tests and benchmarks without
 * network. It has the signed indexes, and the files needed to build the source packages, by mesh or in a root of mmdebstrap.
 */
import assert from 'node:assert/strict'
import { execFileSync, execSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { Apt, machineMirror } from '../examples/debian/apt.ts'
import { parseDescription } from '../src/cli/graph-file/parse-description.ts'
import { readGraphFile } from '../src/cli/graph-file/read-graph-file.ts'

const [directory, ...names] = process.argv.slice(2)
if (directory === undefined) throw new Error('usage: debian-mirror.ts DIRECTORY SOURCE...')
const shell = (script: string): string => execSync(script, { encoding: 'utf8' }).trim()
const site = machineMirror('Debian') ?? assert.fail("this machine's apt has no Debian mirror")
const suite = process.env['SUITE'] ?? 'bookworm'

// The copy has only the main suite, so the generator must not see the others.
Object.assign(process.env, { MIRROR: site, UPDATES: 'no', PACKAGES: names.join(' ') })
const { parsedFile } = await readGraphFile(
  { cwd: import.meta.dirname, stdin: process.stdin },
  '../examples/debian/graph.ts',
)
const patterns = ['?priority(required)', 'apt', 'usrmerge']
const installed = execFileSync('apt-get', ['-qq', 'install', '--print-uris', ...patterns], {
  env: { ...process.env, APT_CONFIG: new Apt([`${site} ${suite} main`]).configuration },
  encoding: 'utf8',
})
const pool = new Set(
  [
    ...Object.values(parseDescription(parsedFile).sources ?? {}).flatMap(({ urls }) => urls),
    ...(installed.match(/(?<=^')[^']+/gm) ?? []),
  ].map((url) => url.replaceAll('+', '%2b')),
)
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
