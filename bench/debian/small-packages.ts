/** Generates small binary packages with the control fields of real ones, and reads a repository of them with apt. */
import assert from 'node:assert/strict'
import { execSync } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { tarOf } from '../../src/formats/tar-writer.ts'

/** Fields that an archive adds to those of a package. */
const INDEX_FIELDS = /^(?:Filename|Size|MD5sum|SHA256|Description-md5|Tag):.*\n(?: .*\n)*/gm

async function archiveOf(path: string, text: string): Promise<Buffer> {
  const files = [{ path, from: Buffer.from(text), isExecutable: false }]
  return gzipSync(Buffer.concat(await Array.fromAsync(tarOf(files))))
}

/** Returns a member of an ar archive, as deb(5) describes it. */
function memberOf(name: string, bytes: Buffer): Buffer {
  const head = `${name.padEnd(16)}0           0     0     100644  ${String(bytes.length).padEnd(10)}\`\n`
  return Buffer.concat([Buffer.from(head), bytes, Buffer.alloc(bytes.length % 2, '\n')])
}

/** Writes `SOURCE/NAME_VERSION_ARCHITECTURE.deb` for each paragraph of an index. Its only file has its name. */
export async function writeSmallPackages(
  directory: string,
  paragraphs: readonly string[],
): Promise<void> {
  for (const paragraph of paragraphs) {
    const field = (key: string): string | undefined =>
      new RegExp(`^${key}: (\\S+)`, 'm').exec(paragraph)?.[1]
    const name = field('Package') ?? assert.fail(paragraph)
    const source = join(directory, field('Source') ?? name)
    const file = `${name}_${field('Version')?.replace(/^\d+:/, '')}_${field('Architecture')}.deb`
    const control = `${paragraph}\n`.replaceAll(INDEX_FIELDS, '')
    mkdirSync(source, { recursive: true })
    writeFileSync(
      join(source, file),
      Buffer.concat([
        Buffer.from('!<arch>\n'),
        memberOf('debian-binary', Buffer.from('2.0\n')),
        memberOf('control.tar.gz', await archiveOf('./control', control)),
        memberOf('data.tar.gz', await archiveOf(`./${name}`, file)),
      ]),
    )
  }
}

/** Runs a script in a new directory, whose apt knows only one repository: by default `result/repository`, as in docs/debian.md. */
export const withRepository = (
  cwd: string,
  script: string,
  place = `[trusted=yes] file:${cwd}/result/repository`,
): string =>
  execSync(
    `set -e; rm -rf apt; mkdir -p apt/lists apt/apt.conf.d apt/preferences.d; cd apt; export APT_CONFIG=$PWD/config
    echo "Dir::Etc $PWD; Dir::State $PWD; Dir::Cache $PWD; Dir::Log $PWD; Dir::State::status /dev/null; APT::Sandbox::User root;" >config
    printf '%s ${place} ./\\n' deb deb-src >sources.list
    apt-get -qq update --error-on=any; ${script}`,
    { cwd, encoding: 'utf8', stdio: 'pipe', maxBuffer: 2 ** 28 },
  )
