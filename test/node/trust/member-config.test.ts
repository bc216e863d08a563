/** A node that has joined restarts without flags. A node that has not joined cannot admit other machines. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { readCommandLine } from '../../../src/node/config/command-line.ts'
import type { Config } from '../../../src/node/config/config.ts'
import { resolveConfig } from '../../../src/node/config/resolve-config.ts'
import { memberConfig } from '../../../src/node/trust/member-config.ts'
import { writeMembership } from '../../../src/node/trust/membership-file.ts'
import { makeDirectories } from '../../../src/io/fs/make-directories.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { certify, FIRST, MEMBER } from '../../wire/trust/samples.ts'

const ROOT = `/ip4/10.0.0.7/tcp/7421/p2p/${FIRST.peerId}`
const PARENT = ['--parent', ROOT]

/** Creates a data directory, with a membership if `hasJoined` is set. */
async function place(options: { readonly hasJoined: boolean }) {
  const temporary = temporaryDirectory()
  const identity = join(temporary.path, 'identity')
  await makeDirectories(identity, 0o700)
  const membership = {
    mesh: FIRST.peerId,
    certificate: certify(),
    successions: [],
    parents: [ROOT],
  }
  if (options.hasJoined) await writeMembership(identity, { v: 1, ...membership })
  const load = async (...argv: readonly string[]): Promise<Config> => {
    const io = {
      cwd: '/',
      hostname: 'ci-a',
      home: '/ann',
      isRoot: false,
      isTty: false,
      readFile: () => undefined,
    }
    const line = readCommandLine(['--data', temporary.path, ...argv])
    const resolution = resolveConfig(line, {}, io)
    assert(resolution.config !== undefined)
    return memberConfig(resolution, resolution.config)
  }
  return { load, [Symbol.dispose]: () => temporary[Symbol.dispose]() }
}

test('member-config: name, roles and parents default to the stored membership', async () => {
  using node = await place({ hasJoined: true })
  const { name, roles, parents } = await node.load('--listen', '/ip4/0.0.0.0/tcp/0')
  assert.deepEqual(
    { name, roles, parents },
    { name: 'arm-1', roles: ['worker', 'store'], parents: [ROOT] },
  )
  const less = await node.load('--role', 'worker', '--parent', '/ip4/10.0.0.8/tcp/7421')
  assert.deepEqual([less.roles, less.parents], [['worker'], ['/ip4/10.0.0.8/tcp/7421']])
})

test('member-config: a role missing from the certificate is rejected at startup', async () => {
  using node = await place({ hasJoined: true })
  await assert.rejects(node.load('--role', 'worker,relay'), {
    code: 'MESH0104',
    message: 'node.roles: relay is not in the certificate of this node, which allows worker, store',
    hints: ['ask for another token, and join again: mesh token create --role relay,worker'],
  })
})

test('member-config: a node with a parent but no certificate cannot listen on an external address', async () => {
  using node = await place({ hasJoined: false })
  const exposed = [
    ['--listen', '/ip4/0.0.0.0/tcp/0'],
    ['--listen', '/ip6/::/tcp/0'],
    ['--listen', '/ip4/127.0.0.1/tcp/0', '--listen', '/ip4/10.1.2.3/tcp/1'],
    ['--http', '0.0.0.0:0'],
    ['--http', 'build.example:80'],
    ['--http', '[::ffff:10.0.0.1]:80'],
  ]
  for (const argv of exposed) {
    await assert.rejects(node.load(...PARENT, ...argv), {
      code: 'MESH0107',
      message:
        /^other machines reach this node at \S+, and it could admit none of them: it has not joined the mesh of its parent$/,
    })
    // A root can admit members, and peers listed in --allow need no certificate.
    await node.load(...argv)
    await node.load(...PARENT, ...argv, '--allow', MEMBER.peerId)
  }
  await node.load(...PARENT)
})
