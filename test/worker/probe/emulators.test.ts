/** Writing and reading binfmt_misc registrations. */
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { test } from 'node:test'
import {
  QEMU_BINFMT_PATTERNS,
  readBinfmtEntries,
  binfmtEntryFor,
  binfmtRegistrationLine,
} from '../../../src/worker/probe/emulators.ts'
import { PROBE_ELF_TARGETS } from '../../../src/worker/probe/trial-program.ts'
import { lacks } from '../../support/needs.ts'
import { makeRoot, programOf } from './roots.ts'

test('emulators: the registration line follows binfmt_misc.rst', () => {
  assert.equal(
    binfmtRegistrationLine('aarch64-linux', { path: '/usr/bin/qemu-aarch64-static', flags: 'F' }),
    String.raw`:mesh-aarch64-linux:M::\x7f\x45\x4c\x46\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00:\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff:/usr/bin/qemu-aarch64-static:F`,
  )
  assert.throws(() => binfmtRegistrationLine('vax-linux', { path: '/q', flags: 'F' }), /vax-linux/)
  assert.throws(() => binfmtRegistrationLine('i686-linux', { path: '/a:b', flags: 'F' }), /colon/)
})

test("emulators: magic numbers match the distribution's binfmt.d files @tools", async (t) => {
  const names: Readonly<Record<string, string>> = {
    'aarch64-linux': 'aarch64',
    'armv7l-linux': 'arm',
    'riscv64-linux': 'riscv64',
    's390x-linux': 's390x',
  }
  let compared = 0
  for (const [system, name] of Object.entries(names)) {
    const text = await readFile(`/usr/lib/binfmt.d/qemu-${name}.conf`, 'utf8').catch(() => '')
    const magic = text.split(':')[4]
    if (magic === undefined) continue
    compared += 1
    const format = QEMU_BINFMT_PATTERNS.get(system)
    assert.equal(format?.magic, magic.replace('ELF', String.raw`\x45\x4c\x46`))
  }
  if (compared === 0)
    t.skip(lacks('qemu-aarch64-static') || 'there is no /usr/lib/binfmt.d/qemu-*.conf')
})

test("emulators: each format matches only its own system's binaries", () => {
  const registered = [...QEMU_BINFMT_PATTERNS].map(([name, { magic, mask }]) => ({
    name,
    interpreter: '/x',
    flags: 'F',
    magic: Buffer.from(magic.replaceAll(String.raw`\x`, ''), 'hex'),
    mask: Buffer.from(mask.replaceAll(String.raw`\x`, ''), 'hex'),
  }))
  for (const system of PROBE_ELF_TARGETS.keys()) {
    assert.equal(binfmtEntryFor(registered, programOf(system))?.name, system)
    // Static binaries with ifunc resolvers have the Linux OS ABI, and PIE binaries another ELF type.
    const other = programOf(system)
    other[7] = 3
    other[other[5] === 2 ? 17 : 16] = 3
    assert.equal(binfmtEntryFor(registered, other)?.name, system)
  }
  assert.equal(binfmtEntryFor(registered, Buffer.from('#!/bin/sh\n')), undefined)
})

test('emulators: disabled and unsupported registrations are ignored', async () => {
  const entry = (head: string, offset = 0): string =>
    `${head}\ninterpreter /usr/bin/qemu\nflags: F\noffset ${offset}\nmagic 7f454c46\nmask ffffffff\n`
  await using root = await makeRoot({
    'proc/sys/fs/binfmt_misc/status': 'enabled\n',
    'proc/sys/fs/binfmt_misc/a': entry('enabled'),
    'proc/sys/fs/binfmt_misc/b': entry('disabled'),
    'proc/sys/fs/binfmt_misc/c': entry('enabled', 4),
    'proc/sys/fs/binfmt_misc/d': 'enabled\ninterpreter /x\nflags:\nextension .exe\n',
    'proc/sys/fs/binfmt_misc/e': '',
    'proc/sys/fs/binfmt_misc/f': 'enabled\ninterpreter /y\nflags: \noffset 0\nmagic cafebabe\n',
  })
  const found = readBinfmtEntries(root.path) ?? []
  assert.deepEqual(
    found.map(({ name, interpreter, flags }) => [name, interpreter, flags]),
    [
      ['a', '/usr/bin/qemu', 'F'],
      ['f', '/y', ''],
    ],
  )
  assert.equal(found[1]?.mask.toString('hex'), 'ffffffff')
  await using off = await makeRoot({
    'proc/sys/fs/binfmt_misc/status': 'disabled\n',
    'proc/sys/fs/binfmt_misc/a': entry('enabled'),
  })
  assert.deepEqual(readBinfmtEntries(off.path), [])
  await using none = await makeRoot()
  assert.equal(readBinfmtEntries(none.path), undefined)
})
