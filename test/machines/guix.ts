/** Guix's build hook under Debian's unit of guix-daemon, set up by the lines of docs/guix.md. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { USER } from './rig/machine.ts'
import { lacksMachine, Site } from './rig/site.ts'
import { bootRoot, printedLine, untilReady } from './rig/steps.ts'

const MANUAL = readFileSync(join(import.meta.dirname, '../../docs/guix.md'), 'utf8')
const DERIVATIONS = join(import.meta.dirname, '../e2e/guix/offload.scm')

test(
  'guix: the hook offloads, also after a reboot',
  { skip: lacksMachine('guix', '/bin/busybox') },
  async () => {
    using site = new Site()
    const head = await bootRoot(site)
    const box = await site.boot('box', 'guix')
    await box.output(await printedLine(head))
    const [section = ''] = /^## Offloading on another distribution.*?^## /ms.exec(MANUAL) ?? []
    for (const [, lines] of section.matchAll(/```sh\n(.*?)```/gs))
      await box.output(`sudo() { "$@"; }\n${lines}`)
    await untilReady(head, box)

    await box.output(
      'mkdir /opt/tools; for name in cat chmod ln mkdir; do ln -s busybox /opt/tools/$name; done',
    )
    await box.copy('/bin/busybox', '/opt/tools/busybox')
    await box.copy(DERIVATIONS, '/opt/offload.scm')
    const assertOffloads = async (name: string): Promise<void> => {
      await box.until('mesh status && guix gc --list-failures')
      const printed = await box.output(
        `drv=$(TOOLS=/opt/tools guix repl /opt/offload.scm | sed -n 's/^${name} //p')
      guix build --no-substitutes --max-jobs=0 $drv`,
        USER,
      )
      assert.match(printed, new RegExp(`^mesh: receiving \\S+-${name}$`, 'm'))
    }
    await assertOffloads('library')
    await box.reboot()
    await assertOffloads('last')
  },
)
