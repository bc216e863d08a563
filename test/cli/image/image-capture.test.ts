/** Capturing host tools into an image: dependencies are included, and only the named tools are executed. */
import assert from 'node:assert/strict'
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  rmSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { after, test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { captureTools } from '../../../src/cli/image/capture/capture.ts'
import { developmentLibraries } from '../../../src/cli/image/capture/development-libraries.ts'
import type { FileSelection } from '../../../src/cli/image/capture/file-selection.ts'
import { readElf } from '../../../src/formats/elf.ts'
import { elfFile } from '../../formats/elf-file.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { lacks } from '../../support/needs.ts'
import { Workplace } from '../mesh-process.ts'

/** Not in /tmp, which the sandbox replaces. */
const directory = mkdtempSync('/var/tmp/mesh-capture-')
after(() => rmSync(directory, { recursive: true }))
const clock = new ManualClock()

function write(path: string, bytes: string | Uint8Array): string {
  const full = join(directory, path)
  mkdirSync(dirname(full), { recursive: true })
  writeFileSync(full, bytes)
  chmodSync(full, 0o755)
  return full
}

const filesOf = (selection: FileSelection): string[] =>
  [...selection.all].flatMap(([path, { kind }]) => (kind === 'file' ? [path] : []))

/** Returns whether `path` resolves to a file in the captured image, following symlinks. */
function reaches(selection: FileSelection, path: string): boolean {
  let rest = path.split('/').filter((name) => name !== '')
  let here = ''
  for (let links = 0; rest.length > 0 && links < 40;) {
    const [name = '', ...below] = rest
    if (name === '..') {
      here = dirname(here)
      rest = below
      continue
    }
    const pick = selection.all.get(`${here === '/' ? '' : here}/${name}`)
    rest = below
    if (pick?.kind !== 'link') here = `${here === '/' ? '' : here}/${name}`
    else {
      links += 1
      rest = [...pick.target.split('/').filter((part) => part !== '' && part !== '.'), ...rest]
      if (pick.target.startsWith('/')) here = ''
    }
  }
  return selection.all.get(here)?.kind === 'file'
}

test("image-capture: a program's loader and libraries are captured at their original paths", async () => {
  const { selection, warnings } = await captureTools({ clock }, [process.execPath], {
    hasBase: false,
    path: '/usr/bin:/bin',
  })
  // A checkout below /tmp has its Node there, which the /tmp of a build hides.
  const hidden = `${process.execPath} is hidden by the directory that each build has there: install it elsewhere`
  assert.deepEqual(warnings, process.execPath.startsWith('/tmp/') ? [hidden] : [])
  const elf = readElf(process.execPath)
  assert(elf?.interpreter !== undefined)
  assert.ok(reaches(selection, process.execPath))
  assert.ok(reaches(selection, elf.interpreter))
  const names = new Set([...selection.all.keys()].map((path) => path.split('/').at(-1) ?? ''))
  for (const name of elf.needed) assert.ok(names.has(name), `${name} was not taken`)
  // Transitive dependencies are captured too.
  for (const path of filesOf(selection))
    for (const name of readElf(path)?.needed ?? [])
      assert.ok(names.has(name), `${name}, which ${path} needs, was not taken`)
  const isThere = (folder: string): boolean =>
    selection.all.get(folder)?.kind === 'dir' ||
    // The directory may exist implicitly, if the program is inside it.
    [...selection.all.keys()].some((path) => path.startsWith(`${folder}/`))
  for (const folder of ['/tmp', '/proc', '/dev', '/build']) assert.ok(isThere(folder), folder)
})

test('image-capture: a relative path names a tool below the working directory', async () => {
  using place = new Workplace()
  place.launcher = [
    'env',
    '-C',
    dirname(write('here/tool', elfFile({ machine: 183, bits: 64, isLittle: true }))),
  ]
  const { code, stderr } = await place.mesh('image', 'capture', './tool', '--no-base', '--dry-run')
  assert.equal(code, 0, stderr)
  assert.ok(stderr.includes(join(directory, 'here/tool')), stderr)
})

test('image-capture: run paths, $ORIGIN, absolute and inherited ones are followed', async () => {
  const parts = { machine: 183, bits: 64, isLittle: true } as const
  const tool = write(
    'app/bin/tool',
    elfFile({ ...parts, needed: ['libone.so.1'], rpath: '$ORIGIN/../lib' }),
  )
  write('app/lib/libone.so.1.2', elfFile({ ...parts, needed: ['libtwo.so', 'libgone.so'] }))
  symlinkSync('libone.so.1.2', join(directory, 'app/lib/libone.so.1'))
  write('app/lib/libtwo.so', elfFile(parts))
  // A library for another architecture, which must be skipped.
  write('app/lib/libgone.so', elfFile({ ...parts, machine: 62 }))
  const { selection, warnings } = await captureTools({ clock }, [tool], {
    hasBase: false,
    path: undefined,
  })
  assert.ok(reaches(selection, join(directory, 'app/lib/libone.so.1')))
  assert.ok(reaches(selection, join(directory, 'app/lib/libtwo.so')))
  assert.deepEqual(warnings, [
    `libgone.so, which ${join(directory, 'app/lib/libone.so.1.2')} needs, was not found`,
  ])
})

test('image-capture: script interpreters are captured but not run', async () => {
  const marker = join(directory, 'ran')
  const helper = write('bin/mesh-helper', `#!/bin/sh\ntouch ${marker}\n`)
  const script = write('bin/mesh-script', `#!/usr/bin/env -S mesh-helper -x\n`)
  const { selection, warnings } = await captureTools({ clock }, ['mesh-script'], {
    hasBase: false,
    path: `${dirname(script)}:/usr/bin:/bin`,
  })
  for (const path of [script, helper, '/usr/bin/env', '/bin/sh'])
    assert.ok(reaches(selection, path), `${path} was not taken`)
  assert.ok(!existsSync(marker), 'it was run')
  assert.match(warnings.join(), /mesh-script is at .*, where builds do not look/)
})

test('image-capture: warns about a tool in a directory that the sandbox hides', async () => {
  const place = mkdtempSync('/tmp/mesh-capture-')
  after(() => rmSync(place, { recursive: true }))
  const tool = join(place, 'mesh-tool')
  writeFileSync(tool, '#!/bin/sh\n', { mode: 0o755 })
  const { warnings } = await captureTools({ clock }, [tool], { hasBase: false, path: undefined })
  assert.match(warnings.join(), /mesh-tool is hidden by the directory that each build has there/)
})

test('image-capture: libraries named in linker scripts are captured, and directories in full', async () => {
  const library = write('dev/libreal.so.5', elfFile({ machine: 62, bits: 64, isLittle: true }))
  write(
    'dev/tree/libreal.so',
    `/* GNU ld script */\nGROUP ( ${library} AS_NEEDED ( -lm ) libnear.a )\n`,
  )
  write('dev/tree/libnear.a', '!<arch>\n')
  write('dev/tree/deep/header.h', 'int x;')
  mkdirSync(join(directory, 'dev/tree/empty'))
  const { selection } = await captureTools({ clock }, [join(directory, 'dev/tree')], {
    hasBase: false,
    path: undefined,
  })
  assert.deepEqual(
    filesOf(selection)
      .map((path) => path.slice(directory.length + 1))
      .toSorted(),
    ['dev/libreal.so.5', 'dev/tree/deep/header.h', 'dev/tree/libnear.a', 'dev/tree/libreal.so'],
  )
  assert.equal(selection.all.get(join(directory, 'dev/tree/empty'))?.kind, 'dir')
})

test("image-capture: a compiler's aliases, configuration and startup files are captured", async () => {
  const answers = [
    write('llvm/x86-clang.cfg', '--sysroot=/x'),
    write('llvm/x86-clang++.cfg', '--sysroot=/x'),
    write('llvm/gcc/crtbegin.o', ''),
  ]
  const [configuration = '', , start = ''] = answers
  const compiler = write(
    'llvm/clang',
    `#!/bin/sh
case $1 in
  --version) printf 'clang version 23\\nConfiguration file: ${configuration}\\n' ;;
  -print-file-name=crtbegin.o) echo ${start} ;;
esac
`,
  )
  const other = join(dirname(compiler), 'clang++')
  symlinkSync('clang', other)
  const { selection } = await captureTools({ clock }, [compiler], {
    hasBase: false,
    path: undefined,
  })
  for (const path of [...answers, other]) assert.ok(reaches(selection, path), path)
})

test('image-capture: paths in a linker script are resolved against its sysroot', async () => {
  const library = write(
    'sys/lib64/libnear.so.6',
    elfFile({ machine: 62, bits: 64, isLittle: true }),
  )
  const script = write('sys/usr/lib/libnear.so', 'GROUP ( /lib64/libnear.so.6 )\n')
  const { selection } = await captureTools({ clock }, [dirname(script)], {
    hasBase: false,
    path: undefined,
  })
  assert.deepEqual(filesOf(selection).toSorted(), [library, script])
})

test('image-capture: development libraries are found by their linker names', () => {
  const elf = elfFile({ machine: 62, bits: 64, isLittle: true })
  for (const name of ['libone.so.1', 'libone.a', 'libonly.a', 'plugin.so', 'pkgconfig/one.pc'])
    write(`lib/${name}`, elf)
  symlinkSync('libone.so.1', join(directory, 'lib/libone.so'))
  symlinkSync('gone', join(directory, 'lib/libgone.so'))
  truncateSync(write('lib/libhuge.so', elf), 100 * 1024 * 1024)
  const { files, trees, tooLarge } = developmentLibraries(join(directory, 'lib'))
  const names = (paths: readonly string[]): string[] =>
    paths.map((path) => basename(path)).toSorted()
  assert.deepEqual(names(files), ['libone.so', 'libonly.a'])
  assert.deepEqual(names(trees), ['pkgconfig'])
  assert.deepEqual(names(tooLarge), ['libhuge.so'])
})

test(
  'image-capture: an installed package is captured with its dependencies @tools',
  { skip: lacks('dpkg') },
  async () => {
    const options = { hasBase: false, path: undefined }
    const { selection } = await captureTools({ clock }, [], { ...options, packages: ['dpkg'] })
    assert.ok(reaches(selection, '/usr/bin/dpkg'))
    const { interpreter = '' } = readElf('/usr/bin/dpkg') ?? {}
    assert.ok(reaches(selection, interpreter))
    await assert.rejects(
      captureTools({ clock }, [], { ...options, packages: ['no-such-package'] }),
      (error) => error instanceof MeshError && error.code === 'MESH0205',
    )
  },
)

test('image-capture: the error for a missing tool lists the searched directories', async () => {
  await assert.rejects(
    captureTools({ clock }, ['no-such-tool'], { hasBase: false, path: '/usr/bin' }),
    (error) =>
      error instanceof MeshError &&
      error.code === 'MESH0205' &&
      /looked in \/usr\/bin:\/bin/.test(error.hints.join()),
  )
})

test('image-capture: warns that a rustup proxy is not a toolchain', async () => {
  write('rust/rustup', '#!/bin/sh\n')
  symlinkSync('rustup', join(directory, 'rust/cargo-miri'))
  const path = join(directory, 'rust')
  const { warnings } = await captureTools({ clock }, ['cargo-miri'], { hasBase: false, path })
  assert.deepEqual(warnings.length, 1)
  assert.match(
    warnings.join(),
    /^cargo-miri starts a toolchain of rustup, .* "rustc --print sysroot"/,
  )
})
