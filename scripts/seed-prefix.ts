/**
 * Makes the seed: a prefix with Debian's compiler, libc and tools, which stands in for the bootstrap binaries of Guix.
 * test/collections/relocate.sh makes it run in a store.
 */
import { execFileSync } from 'node:child_process'
import {
  cpSync,
  globSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { basename, dirname, join, relative } from 'node:path'
import type { Apt } from '../examples/debian/apt.ts'

const words = (text: string): string[] => text.split(/\s+/)

/** Only the programs of these packages stay, not those of their dependencies. */
const PROGRAMS =
  words(`bash coreutils findutils diffutils sed grep gawk tar gzip bzip2 xz-utils zstd lzip unzip make patch
  patchelf file binutils binutils-x86-64-linux-gnu gcc-12 g++-12 cpp-12 libc-bin perl perl-base guile-3.0 python3.11-minimal
  gettext gettext-base m4 pkgconf-bin`)
const DATA = words('libc6-dev python3.11 libcrypt-dev')
const UNUSED =
  words(`share/{doc,man,info,locale,lintian,zoneinfo,i18n} lib/{systemd,udev,apt,dpkg} lib/gcc/*/*/{lib*san*,lto1}
  lib/*/{lib*san.so*,security,gprofng,libgprofng*} bin/{*lto-dump*,*gprofng*,*gp-*,*gold,*dwp} share/perl/*/Unicode/Collate
  lib/*/perl/*/auto/{Unicode/Collate,Encode/{CN,JP,KR,TW}} lib/python3.11/{test,config-*}`)
const ALIASES = {
  sh: 'bash',
  awk: 'gawk',
  gcc: 'gcc-12',
  cc: 'gcc-12',
  cpp: 'cpp-12',
  'g++': 'g++-12',
  'c++': 'g++-12',
  guile: 'guile-3.0',
  python3: 'python3.11',
  lzip: 'lzip.lzip',
  'pkg-config': 'pkgconf',
}
const MULTIARCH = 'x86_64-linux-gnu'

const remove = (path: string): void => rmSync(path, { recursive: true, force: true })

/** `apt` must be that of Debian 12. `more` names further packages. The directory `seed` appears only when it is complete. */
export function makeSeed(apt: Apt, seed: string, more: readonly string[] = []): void {
  const work = `${seed}.partial`
  remove(work)
  const prefix = unpack(apt, work, [...PROGRAMS, ...more])
  for (const path of globSync(UNUSED, { cwd: prefix })) remove(join(prefix, path))
  for (const name of readdirSync(prefix))
    if (!['bin', 'lib', 'include', 'share'].includes(name)) remove(join(prefix, name))
  makeLinksRelative(prefix)
  for (const [name, target] of Object.entries(ALIASES)) {
    remove(join(prefix, 'bin', name))
    symlinkSync(target, join(prefix, 'bin', name))
  }
  separateHeaders(prefix)
  for (const name of ['libc.so', 'libm.so', 'libm.a']) {
    const script = join(prefix, 'lib', MULTIARCH, name)
    const text = readFileSync(script, 'utf8')
    writeFileSync(script, text.replaceAll(/(\/usr)?\/lib(64|\/x86_64-linux-gnu)\//g, ''))
  }
  listRelocations(prefix)
  renameSync(prefix, seed)
  remove(work)
}

/** Returns the directory that has what the packages install in `/usr`. */
function unpack(apt: Apt, work: string, programs: readonly string[]): string {
  const debs = join(work, 'debs')
  const tree = join(work, 'tree')
  for (const path of ['debs/partial', 'tree/usr/bin', 'tree/usr/lib'])
    mkdirSync(join(work, path), { recursive: true })
  const links = { bin: 'usr/bin', sbin: 'usr/bin', lib: 'usr/lib', 'usr/sbin': 'bin' }
  for (const [name, target] of Object.entries(links)) symlinkSync(target, join(tree, name))
  execFileSync(
    'apt-get',
    ['-qqyd', '-o', `Dir::Cache::archives=${debs}`, 'install', ...programs, ...DATA],
    { env: { ...process.env, APT_CONFIG: apt.configuration }, stdio: 'inherit' },
  )
  const wanted = new Set<string>()
  const UNPACK = 'dpkg-deb --fsys-tarfile "$0" | tar -xv --keep-directory-symlink -C "$1"'
  for (const deb of globSync('*.deb', { cwd: debs }).toSorted()) {
    const args = ['-o', 'pipefail', '-c', UNPACK, join(debs, deb), tree]
    const listing = execFileSync('bash', args, { encoding: 'utf8' })
    if (programs.includes(deb.split('_')[0] ?? ''))
      for (const name of listing.match(/(?<=\/s?bin\/)[^/\n]+$/gm) ?? []) wanted.add(name)
  }
  for (const name of readdirSync(join(tree, 'usr/bin')))
    if (!wanted.has(name)) remove(join(tree, 'usr/bin', name))
  return join(tree, 'usr')
}

function pathsOfType(prefix: string, type: 'f' | 'l'): string[] {
  const args = [prefix, '-type', type, '-printf', '%P\\n']
  return execFileSync('find', args, { encoding: 'utf8' }).trim().split('\n').toSorted()
}

function makeLinksRelative(prefix: string): void {
  for (const path of pathsOfType(prefix, 'l')) {
    const link = join(prefix, path)
    const target = readlinkSync(link)
    if (!target.startsWith('/')) continue
    rmSync(link)
    if (!target.startsWith('/etc'))
      symlinkSync(relative(dirname(link), join(prefix, target.replace(/^\/usr/, ''))), link)
  }
}

/** The headers of libc must come after those of C++, so they get a directory of their own. */
function separateHeaders(prefix: string): void {
  const [own, libc] = [join(prefix, 'include'), join(prefix, 'include-glibc')]
  renameSync(own, libc)
  mkdirSync(join(own, MULTIARCH), { recursive: true })
  for (const path of ['c++', `${MULTIARCH}/c++`]) renameSync(join(libc, path), join(own, path))
  cpSync(join(libc, MULTIARCH), libc, { recursive: true, verbatimSymlinks: true })
  remove(join(libc, MULTIARCH))
}

/** Lists the files that relocate.sh changes, because a shell is slow to find them. */
function listRelocations(prefix: string): void {
  const kindOf = (path: string): string => {
    const head = readFileSync(join(prefix, path)).toString('latin1', 0, 4096)
    if (head.startsWith('#!') && path.startsWith('bin/')) return 'scripts'
    const isLinked = head.startsWith('\u007fELF') && [2, 3].includes(head.charCodeAt(16))
    // Guile's compiled modules are ELF files on which patchelf fails.
    if (!isLinked || /^(ld-linux.*|libc\.so\.6|ldconfig|.*\.go)$/.test(basename(path))) return ''
    return head.includes('/lib64/ld-linux') && !path.includes('.so') ? 'programs' : 'libraries'
  }
  for (const [kind, paths] of Map.groupBy(pathsOfType(prefix, 'f'), kindOf))
    if (kind !== '') writeFileSync(join(prefix, `${kind}.list`), `${paths.join('\n')}\n`)
}
