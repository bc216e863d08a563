/**
 * `npm run package:deb -- DIRECTORY [x64|arm64]`: makes mesh_VERSION_ARCH.deb of this checkout. Equal sources give
 * equal bytes.
 */
import { execFileSync } from 'node:child_process'
import {
  chmodSync,
  copyFileSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { gzipSync } from 'node:zlib'
import { COMPLETION_SCRIPTS } from '../src/cli/completion/scripts.ts'
import { installationFiles } from '../src/install/installation.ts'
import { serviceUnit } from '../src/node/program/setup/service-unit.ts'
import { buildDist } from './build-dist.ts'
import { manPages } from './man-pages.ts'
import { pinnedNode, sourceDate, VERSION, withArch } from './packaging.ts'

const ROOT = join(import.meta.dirname, '..')
const DEBIAN = join(ROOT, 'contrib/debian')
/** Compression flags. Tests turn compression off. */
const PACKED = process.env['MESH_PACKAGE_LEVEL'] === '0' ? ['-Znone'] : ['-Zxz', '-z6']
/** A prebuilt `dist/`, which tests pass in. */
const MADE = process.env['MESH_PACKAGE_DIST']
const ARCHES = { x64: 'amd64', arm64: 'arm64' } as const

const [out, arch] = withArch(process.argv.slice(2), 'npm run package:deb -- DIRECTORY')
const stage = mkdtempSync(join(tmpdir(), 'mesh-debian-'))
// The package records this mode for `/`, and `dpkg-deb --extract` applies it.
chmodSync(stage, 0o755)
const put = (path: string, content: string | Uint8Array, mode = 0o644): void => {
  const target = join(stage, path)
  mkdirSync(dirname(target), { recursive: true })
  writeFileSync(target, content)
  chmodSync(target, mode)
}
try {
  using dist =
    MADE === undefined
      ? await buildDist(ROOT, [arch])
      : { path: MADE, [Symbol.dispose]: () => undefined }
  const node = pinnedNode(arch)
  const files = await installationFiles(ROOT, { arch, node, dist: dist.path })
  for (const { path, from, isExecutable } of files) {
    const target = join(stage, 'usr/lib/mesh', path)
    mkdirSync(dirname(target), { recursive: true })
    if (typeof from === 'string') copyFileSync(from, target)
    else writeFileSync(target, from)
    chmodSync(target, isExecutable ? 0o755 : 0o644)
  }
  mkdirSync(join(stage, 'usr/bin'), { recursive: true })
  for (const name of ['mesh', 'mesh-node', 'mesh-serve'])
    symlinkSync(`../lib/mesh/bin/${name}`, join(stage, 'usr/bin', name))

  const service = { program: '/usr/bin/mesh-node', config: undefined, isRoot: true, home: '/root' }
  put('usr/lib/systemd/system/mesh-node.service', serviceUnit(service).text)
  put('usr/lib/sysusers.d/mesh.conf', 'g mesh -\n')
  for (const [shell, path] of [
    ['bash', 'usr/share/bash-completion/completions/mesh'],
    ['zsh', 'usr/share/zsh/vendor-completions/_mesh'],
    ['fish', 'usr/share/fish/vendor_completions.d/mesh.fish'],
  ] as const)
    put(path, `${shell === 'zsh' ? '#compdef mesh\n' : ''}${COMPLETION_SCRIPTS.get(shell)}`)
  for (const [name, page] of Object.entries(manPages(VERSION)))
    put(`usr/share/man/man${name.at(-1)}/${name}.gz`, gzipSync(page, { level: 9 }))
  put('usr/share/doc/mesh/copyright', readFileSync(join(DEBIAN, 'copyright')))
  put('usr/share/lintian/overrides/mesh', readFileSync(join(DEBIAN, 'lintian-overrides')))
  const changes = `mesh (${VERSION}) unstable; urgency=medium\n\n  * See CHANGELOG.md of the sources.\n\n -- mesh <mesh@buildmesh.example>  ${sourceDate().toUTCString().replace('GMT', '+0000')}\n`
  put('usr/share/doc/mesh/changelog.gz', gzipSync(changes, { level: 9 }))

  // Sum the sizes here, because the result of `du` depends on the file system.
  const sizeKib = readdirSync(stage, { recursive: true })
    .map((path) => lstatSync(join(stage, String(path))))
    .reduce((sum, entry) => sum + (entry.isFile() ? Math.ceil(entry.size / 1024) : 1), 0)
  const control = readFileSync(join(DEBIAN, 'control'), 'utf8')
  put(
    'DEBIAN/control',
    control
      .replace('@VERSION@', VERSION)
      .replace('@ARCH@', ARCHES[arch])
      .replace('@SIZE@', String(sizeKib)),
  )
  for (const name of ['postinst', 'prerm', 'postrm'])
    put(`DEBIAN/${name}`, readFileSync(join(DEBIAN, name)), 0o755)
  const target = resolve(out, `mesh_${VERSION}_${ARCHES[arch]}.deb`)
  // For reproducibility, all files get the source date and root as their owner.
  execFileSync('dpkg-deb', ['--root-owner-group', ...PACKED, '--build', stage, target], {
    env: { ...process.env, SOURCE_DATE_EPOCH: String(Math.floor(sourceDate().getTime() / 1000)) },
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  console.log(target)
} finally {
  rmSync(stage, { recursive: true, force: true })
}
