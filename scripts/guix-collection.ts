/**
 * Downloads from this machine's Debian mirror what `.ci/release collections` builds from, into MESH_TEST_COLLECTION: the
 * seed and the source archives. With MESH_COLLECTIONS_SEED it also draws packages. What is there already stays.
 */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { hash } from 'node:crypto'
import { cpSync, existsSync, mkdirSync, mkdtempDisposableSync } from 'node:fs'
import { readFileSync, renameSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Apt, machineMirror } from '../examples/debian/apt.ts'
import {
  askRecipes,
  BASE_PACKAGES,
  DRAW,
  fileOf,
  SET,
  type Draw,
} from '../test/collections/sets.ts'
import { startGuix } from '../test/support/guix.ts'
import { COLLECTION } from '../test/support/needs.ts'
import { makeSeed } from './seed-prefix.ts'

interface Archive {
  readonly sha256: string
  readonly bytes: string
  readonly file: string
  readonly url: string
}

const site = machineMirror('Debian') ?? assert.fail("this machine's apt has no Debian mirror")
const suites = new Map<string, Apt>()

function aptOf(suite: string): Apt {
  const apt = suites.get(suite) ?? new Apt([`${site} ${suite} main`], join(COLLECTION, 'apt'))
  if (!suites.has(suite)) apt.update()
  suites.set(suite, apt)
  return apt
}

/** Returns the upstream archives of a suite. */
function archivesOf(suite: string): Archive[] {
  const index = execFileSync(
    'apt-get',
    ['indextargets', '--format', '$(FILENAME)', 'Identifier: Sources'],
    { env: { ...process.env, APT_CONFIG: aptOf(suite).configuration }, encoding: 'utf8' },
  )
  return readFileSync(index.trim(), 'utf8')
    .split('\n\n')
    .flatMap((stanza) => {
      const directory = /^Directory: (.+)/m.exec(stanza)?.[1]
      return [...stanza.matchAll(/^ (\w{64}) (\d+) (\S+\.orig\.tar\.\w+)$/gm)].map(
        ([, sha256 = '', bytes = '', file = '']) => ({
          sha256,
          bytes,
          file: file.replaceAll(/[^\w.+-]/g, '-'),
          url: `${site}/${directory}/${encodeURIComponent(file)}`,
        }),
      )
    })
}

function download({ sha256, url }: Archive): void {
  const path = join(COLLECTION, 'archives', sha256)
  if (existsSync(path)) return
  execFileSync('curl', ['-fsSL', '--retry', '3', '--create-dirs', '-o', `${path}.partial`, url])
  assert.equal(hash('sha256', readFileSync(`${path}.partial`)), sha256, url)
  renameSync(`${path}.partial`, path)
}

const rowOf = ({ sha256, bytes, file }: Archive, name = ''): string =>
  `${sha256} ${bytes} ${file} ${name}\n`

function prepareBase(): void {
  if (!existsSync(join(COLLECTION, 'seed'))) makeSeed(aptOf('bookworm'), join(COLLECTION, 'seed'))
  cpSync('/bin/busybox', join(COLLECTION, 'busybox/busybox'))
  const archives = archivesOf('bookworm')
  const rows = BASE_PACKAGES.map((name) => {
    const archive =
      archives.find(({ file }) => file.startsWith(`${name}_`)) ??
      assert.fail(`Debian has no archive of ${name}`)
    download(archive)
    return rowOf(archive, name)
  })
  writeFileSync(fileOf('base', 'archives'), rows.join(''))
}

/** Draws among the packages that declare the hash of an archive of Debian 12 or 13. */
async function prepareDraw({ seed, count, bytes }: Draw): Promise<void> {
  const archives = ['bookworm', 'trixie'].flatMap(archivesOf)
  using work = mkdtempDisposableSync(join(tmpdir(), 'mesh-draw-'))
  await using guix = await startGuix({ root: work.path, shared: [COLLECTION] })
  writeFileSync(join(guix.root, 'all'), archives.map((archive) => rowOf(archive)).join(''))
  const { rows, messages } = await askRecipes(guix, '/all', ['draw', seed, count, bytes])
  assert.equal(rows.size, count, `too few packages fit into ${bytes} bytes: ${messages}`)
  console.log(`${messages}drawn: ${[...rows.keys()].join(' ')}`)
  const hashes = new Set([...rows.values()].flat())
  const needed = archives.filter(({ sha256 }) => hashes.delete(sha256))
  for (const archive of needed) download(archive)
  writeFileSync(fileOf(SET, 'packages'), `${[...rows.keys()].join('\n')}\n`)
  writeFileSync(fileOf(SET, 'archives'), needed.map((archive) => rowOf(archive)).join(''))
}

mkdirSync(COLLECTION, { recursive: true })
if (!existsSync(fileOf('base', 'archives'))) prepareBase()
if (DRAW && !existsSync(fileOf(SET, 'archives'))) await prepareDraw(DRAW)
