/** Upgrades from the last release as docs/upgrading.md says, by the single file and by the package. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { USER, type Machine } from './rig/machine.ts'
import { stepsOf } from './rig/sequence.ts'
import { lacksMachine, Site } from './rig/site.ts'
import { assertBuilds, assertMember, bootRoot, commandOfNode, installPackage } from './rig/steps.ts'
import { printedLine, underWaitingClients, untilReady } from './rig/steps.ts'

/** Identifies the code that the node runs, since a checkout may have the version number of the last release. */
async function codeOf(machine: Machine): Promise<string> {
  const [dist] = /\S+\/dist(?=\/node\/)/.exec(await commandOfNode(machine)) ?? []
  return await machine.output(`sha256sum <${dist}/node/main.cjs`)
}

for (const kind of ['container'] as const) {
  const skip = lacksMachine(kind, 'git')

  test(`${kind}: an upgrade by the single file`, { skip }, async (t) => {
    using site = new Site()
    const head = await bootRoot(site, { version: 'released' })
    const box = await site.boot('box', kind)
    await box.output(`${await printedLine(head)} --cpus 1`)
    await untilReady(head, box)
    await assertBuilds(box)
    const step = stepsOf(t)

    await step('the member runs the new version with its flags, and keeps no old one', async () => {
      await installPackage(head, 'current')
      assert.notEqual(await codeOf(box), await codeOf(head))
      const [download] = /curl .* -o mesh/.exec(await printedLine(head)) ?? []
      await box.output(`${download} && sh mesh mesh-node install-service`)
      assert.equal(await codeOf(box), await codeOf(head))
      assert.match(await commandOfNode(box), / --cpus=1\b/)
      await assertMember(box)
      await assertBuilds(box)
      assert.equal(await box.output('ls /var/cache/mesh/programs | wc -l'), '1')
    })

    await step('the package and install-service notice a second installation', async () => {
      const printed = await installPackage(box, 'current')
      assert.match(printed, /\/usr\/local\/bin\/mesh/)
      assert.doesNotMatch(printed, /a mesh of its own/)
      assert.match(
        await box.output('/usr/bin/mesh-node install-service'),
        /\/usr\/local\/bin\/mesh/,
      )
      await assertMember(box)
    })
  })

  test(`${kind}: an upgrade by the package`, { skip }, async (t) => {
    using site = new Site()
    const head = await bootRoot(site)
    const box = await site.boot('box', kind)
    await installPackage(box, 'released')
    await box.output(`mesh-node join --service ${await head.output('mesh token create --quiet')}`)
    await untilReady(head, box)
    const step = stepsOf(t)

    await step('the member runs the new version', async () => {
      assert.notEqual(await codeOf(box), await codeOf(head))
      await installPackage(box, 'current')
      await box.output('mesh-node install-service')
      assert.equal(await codeOf(box), await codeOf(head))
      await assertMember(box)
      await assertBuilds(box)
    })

    await step("a user's commands wait through the next upgrade", () =>
      underWaitingClients({ head, machine: box, count: 2 }, async () => {
        await box.output('dpkg -i /var/tmp/mesh.deb')
        await assertMember(box, USER)
      }),
    )

    await step('a purge leaves nothing', async () => {
      await box.output('dpkg -P mesh')
      assert.equal(
        await box.output(
          'find /etc /usr/bin /usr/lib /var/lib /var/cache -maxdepth 4 \\( -name mesh -o -name mesh-node -o -name mesh-node.service \\)',
        ),
        '',
      )
      assert.equal(await box.output('systemctl show -P ActiveState mesh-node'), 'inactive')
    })
  })
}
