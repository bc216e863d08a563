/** Tests that members find the root at a new address after joining at the old one. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { openLan, type Lan } from '../../scripts/lan.ts'
import { messageOf } from '../../src/base/errors.ts'
import { decodeJoinToken } from '../../src/wire/trust/join-token.ts'
import { lacks } from '../support/needs.ts'
import { openMesh } from './meshes.ts'
import { MESH_NODE } from '../support/programs.ts'

const NEW = '10.213.77.1'

test(
  'moved-root: a member finds the root at its most recently announced address',
  { skip: lacks('ip') },
  async (t) => {
    let lan: Lan
    try {
      lan = openLan({ hosts: 2 })
    } catch (error) {
      t.skip(`no network namespaces can be made here: ${messageOf(error)}`)
      return
    }
    t.after(() => lan[Symbol.dispose]())
    const at = (host: number, ...command: readonly string[]): void => {
      const [program = '', ...rest] = [...lan.at(host), ...command]
      const { status, stderr } = spawnSync(program, rest, { encoding: 'utf8' })
      assert.equal(status, 0, stderr)
    }
    await using mesh = await openMesh(t)
    const open = { listen: ':7421', args: ['--http', '[::]:7420'] }
    const root = await mesh.start({ name: 'root', role: 'root', within: lan.at(0), ...open })
    const desk = mesh.desk(root)
    const made = await desk.mesh('token', 'create', '--quiet')
    const token = made.stdout.trim()
    const old = lan.address(0)
    assert.deepEqual(decodeJoinToken(token).places, [[old, 7421, 7420]])
    const named = await desk.mesh(
      'token',
      'create',
      '--quiet',
      '--address',
      'root.lan',
      '--address',
      '192.0.2.9:9',
    )
    assert.deepEqual(decodeJoinToken(named.stdout.trim()).places, [
      ['root.lan', 7421, 7420],
      ['192.0.2.9', 9, 7420],
    ])

    const directory = join(mesh.directory, 'w1')
    const [program, ...rest] = [
      ...lan.at(1),
      MESH_NODE,
      'join',
      '--data',
      directory,
      '--name',
      'w1',
      token,
    ]
    const joined = await run(program, rest)
    assert.equal(joined.code, 0, joined.stderr)
    at(0, 'ip', 'addr', 'add', `${NEW}/24`, 'dev', 'eth0')
    at(1, 'ip', 'addr', 'add', '10.213.77.2/24', 'dev', 'eth0')
    // The member learns the new address while the old one still works.
    await root.stop()
    const again = await mesh.start({ name: 'root', role: 'root', within: lan.at(0), ...open })
    const w1 = await mesh.start({ name: 'w1', listen: 'none', within: lan.at(1) })
    await mesh.desk(again).untilReady('root', 'w1')
    await w1.stop()
    at(0, 'ip', 'addr', 'del', `${old}/16`, 'dev', 'eth0')
    await mesh.start({ name: 'w1', listen: 'none', within: lan.at(1) })
    await mesh.desk(again).untilReady('root', 'w1')
  },
)
