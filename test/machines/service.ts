/** The life of one machine, from the printed line to the removal. Each step starts where the last one ended. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { checkLimits } from './rig/limit-steps.ts'
import { USER, type Machine } from './rig/machine.ts'
import { stepsOf, type Step } from './rig/sequence.ts'
import { lacksMachine, Site } from './rig/site.ts'
import { assertBuilds, assertMember, bootRoot, commandOfNode } from './rig/steps.ts'
import { printedLine, underWaitingClients, untilReady } from './rig/steps.ts'

const RESTARTS = 3
const LATE_ADDRESS = '10.232.9.9'
/** systemd gives a unit up after five starts in ten seconds, unless the unit says otherwise. */
const RETRIES = 6

const untilRetried = (box: Machine): Promise<void> =>
  box.until(`test "$(systemctl show -P NRestarts mesh-node)" -ge ${RETRIES}`)

async function leave(head: Machine, { name }: Machine): Promise<void> {
  await head.output(`mesh drain ${name} --deadline 1h; mesh nodes revoke ${name}`)
}

/** No kernel matters to these steps, and their many starts would take long under emulation. */
async function checkSettings(step: Step, head: Machine, box: Machine): Promise<void> {
  await step('a new flag keeps the others, and --unset removes one', async () => {
    await box.output('mesh-node install-service --cpus 1')
    assert.match(await box.output('mesh-node install-service --quota 5GiB'), /--quota/)
    assert.match(await commandOfNode(box), /^(?=.* --cpus=1\b)(?=.* --quota=5GiB\b)/)
    assert.match(await box.output('mesh-node install-service --unset cpus'), /--cpus/)
    assert.match(await commandOfNode(box), /^(?!.* --cpus)(?=.* --quota=5GiB\b)/)
    await assertMember(box)
  })

  await step('the settings of a new drop-in count, in whichever directory', async () => {
    const folder = '/run/systemd/system/mesh-node.service.d'
    await box.output(`mkdir -p ${folder} '/srv/my data'; cp -a /var/lib/mesh/identity '/srv/my data'
        printf '[Service]\\nEnvironment="MESH_DATA=/srv/my data"\\n' >${folder}/data.conf`)
    assert.match(await box.output('mesh-node install-service --print'), /srv-my\\x20data\.mount/)
    await box.output(`rm -r ${folder} '/srv/my data'; systemctl daemon-reload`)
  })

  await step('an address that comes late is retried', async () => {
    const address = `${LATE_ADDRESS}/32 dev lo`
    await box.output(`ip address add ${address}
        mesh-node install-service --listen ${LATE_ADDRESS}:7421
        systemctl stop mesh-node
        ip address delete ${address}
        systemctl start --no-block mesh-node`)
    await box.until('journalctl -b -u mesh-node | grep -c EADDRNOTAVAIL | grep -vx "[01]"')
    await box.output(`ip address add ${address}`)
    await assertMember(box)
    await box.output('mesh-node install-service --unset listen')
  })

  await step('a member waits for its data disk, and founds no mesh', async () => {
    const mount = 'mount --bind /srv/disk /srv/d'
    await leave(head, box)
    await box.output('systemctl stop mesh-node; rm -r /var/lib/mesh')
    await head.output('mesh nodes forget box')
    await box.output(`mkdir /srv/disk /srv/d; ${mount}`)
    await box.output(`${await printedLine(head)} --data /srv/d/mesh`)
    assert.match(await commandOfNode(box), / --quota=5GiB\b/)
    await box.reboot()
    await untilRetried(box)
    assert.match(await box.output('journalctl -b -u mesh-node'), /MESH0104/)
    assert.equal(await box.output('ls -A /srv/d'), '')
    await box.output(mount)
    await assertMember(box)
    await assertBuilds(box, USER)
  })
}

for (const kind of ['container', 'amd64'] as const)
  test(`${kind}: the service`, { skip: lacksMachine(kind) }, async (t) => {
    using site = new Site()
    const head = await bootRoot(site)
    const box = await site.boot('box', kind)
    const step = stepsOf(t)
    const isEmulated = kind === 'amd64'

    await step('root pastes the printed line', async () => {
      assert.match(
        await box.output(await printedLine(head)),
        /the node runs, and starts at each boot/,
      )
      await untilReady(head, box)
      await assertBuilds(box)
    })

    // A client waits two minutes for its daemon, and an emulated one on a busy host can take longer to start.
    if (isEmulated) await checkLimits(step, { head, box, directory: site.directory })
    else
      await step("a user's commands wait through restarts", () =>
        underWaitingClients({ head, machine: box, count: 4 }, async () => {
          for (let done = 0; done < RESTARTS; done++) {
            await box.output('systemctl restart mesh-node')
            await assertMember(box, USER)
          }
        }),
      )

    await step('the node is back after a reboot, and serves the group mesh', async () => {
      await box.output(`usermod -aG mesh ${USER}`)
      await box.reboot()
      await assertMember(box)
      await assertBuilds(box, USER)
    })

    if (!isEmulated) await checkSettings(step, head, box)

    await step("the removal deletes mesh's files, and no others", async () => {
      await box.write('/usr/local/bin/meshtastic', 'another program')
      const others = await box.output('ls /usr/local/bin | grep -vxE "mesh(-node|-serve)?"')
      await leave(head, box)
      await box.output('mesh-node uninstall --delete-data')
      await head.output('mesh nodes forget box')
      assert.equal(await box.output('ls /usr/local/bin'), others)
      // systemd makes the state directory even if the data is elsewhere.
      assert.equal(
        await box.output(
          'find /etc/systemd /srv /var/lib /var/cache /run -ignore_readdir_race \\( -path /run/user -o -path /run/host \\) -prune -o -name "mesh*" -not \\( -path /var/lib/mesh -empty \\) -print',
        ),
        '',
      )
      assert.equal(await box.output('systemctl show -P ActiveState mesh-node'), 'inactive')
    })

    await step('a user pastes the printed line, and the node runs without a login', async () => {
      assert.match(await box.output(await printedLine(head), USER), /\.config\/systemd\/user/)
      await untilReady(head, box)
      await assertBuilds(box, USER)
      await box.reboot()
      await assertBuilds(head)
    })

    await step('a user removes mesh', async () => {
      await leave(head, box)
      await box.output('mesh-node uninstall --delete-data', USER)
      assert.equal(
        await box.output(
          'find .config .local/bin .local/share .cache/mesh/programs -name "mesh*" 2>/dev/null || true',
          USER,
        ),
        '',
      )
      assert.equal(
        await box.output('systemctl --user show -P ActiveState mesh-node', USER),
        'inactive',
      )
    })
  })
