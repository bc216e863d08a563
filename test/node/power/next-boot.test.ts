/** Tests of one-time boot selection, with the real GRUB tools and fakes for the disk and firmware queries. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { parseGrubEntries, setNextBoot } from '../../../src/node/power/next-boot.ts'
import { lacks } from '../../support/needs.ts'

/** As update-grub writes it. */
const CONFIG = `if [ "\${next_entry}" ] ; then
   set default="\${next_entry}"
   set next_entry=
   save_env next_entry
fi
menuentry 'Debian GNU/Linux' --class debian $menuentry_id_option 'gnulinux-simple-1' {
	load_video
	if [ x$grub_platform = xxen ]; then insmod xzio; fi
	linux /vmlinuz
}
submenu 'Advanced options' $menuentry_id_option 'gnulinux-advanced-1' {
	menuentry 'Debian, with Linux 6.1' --class debian $menuentry_id_option 'gnulinux-6.1' {
		linux /vmlinuz-6.1
	}
}
menuentry "Other" --id other {
	linux /other
}
`

function openMachine(
  t: TestContext,
  { abstraction = '', fs = 'ext2', config = CONFIG, efibootmgr = 'exit 1' } = {},
) {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-boot-'))
  t.after(() => rmSync(directory, { recursive: true }))
  const grub = join(directory, 'grub')
  const programs = join(directory, 'bin')
  mkdirSync(grub)
  mkdirSync(programs)
  if (config !== '') writeFileSync(join(grub, 'grub.cfg'), config)
  const program = (name: string, script: string): void =>
    writeFileSync(join(programs, name), `#!/bin/sh\n${script}\n`, { mode: 0o755 })
  program('grub-probe', `case $1 in *abstraction) echo '${abstraction}' ;; *) echo ${fs} ;; esac`)
  program('bootctl', 'exit 1')
  program('efibootmgr', efibootmgr)
  const deps = {
    clock: systemClock(),
    signal: new AbortController().signal,
    path: `${programs}:/usr/sbin:/usr/bin:/sbin:/bin`,
  }
  return {
    directory,
    start: (entry: string) => setNextBoot(entry, deps, { grub: [grub] }),
    chosen: () =>
      execFileSync('grub-editenv', [join(grub, 'grubenv'), 'list'], { encoding: 'utf8' }).trim(),
  }
}

test('next-boot: parses the titles and ids of GRUB entries, including submenus', () => {
  assert.deepEqual(parseGrubEntries(CONFIG), [
    { id: 'gnulinux-simple-1', title: 'Debian GNU/Linux' },
    { id: 'gnulinux-advanced-1>gnulinux-6.1', title: 'Debian, with Linux 6.1' },
    { id: 'other', title: 'Other' },
  ])
})

test(
  'next-boot: sets the GRUB entry for the next boot @tools',
  { skip: lacks('grub-reboot') },
  async (t) => {
    const { start, chosen } = openMachine(t)
    assert.equal(await start('Debian, with Linux 6.1'), 'Debian, with Linux 6.1 (GRUB)')
    assert.equal(chosen(), 'next_entry=gnulinux-advanced-1>gnulinux-6.1')
    assert.equal(await start('other'), 'Other (GRUB)')
    assert.equal(chosen(), 'next_entry=other')
  },
)

test('next-boot: fails if GRUB could not reset the entry after one boot', async (t) => {
  for (const [options, why] of [
    [
      { abstraction: 'lvm' },
      /would stay in the other system: GRUB cannot write to .*, which is on lvm/,
    ],
    [{ fs: 'btrfs' }, /GRUB cannot write to .*, which is on btrfs/],
    [{ config: CONFIG.replace('save_env next_entry', '') }, /does not take "next_entry" back/],
  ] as const)
    await assert.rejects(openMachine(t, options).start('Other'), { code: 'MESH0604', message: why })
})

test('next-boot: selects a firmware boot entry by name', async (t) => {
  const list = `[ $# = 0 ] || { echo "$@" > "$(dirname "$0")/../asked"; exit; }
printf 'BootCurrent: 0001\\nBootOrder: 0001,0004\\nBoot0001* debian\\tHD(1)\\nBoot0004* Rescue disk\\tHD(2)\\n'`
  const machine = openMachine(t, { config: '', efibootmgr: list })
  assert.equal(await machine.start('Rescue disk'), 'Rescue disk (the firmware)')
  const asked = execFileSync('cat', [join(machine.directory, 'asked')], { encoding: 'utf8' })
  assert.equal(asked, '--quiet --bootnext 0004\n')
  await assert.rejects(machine.start('?'), {
    code: 'MESH0601',
    message: 'the machine knows no boot entry "?": it has "debian", "Rescue disk"',
  })
})
