/** `mesh-node join` against a real root, and all that it refuses. */
import assert from 'node:assert/strict'
import { readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { setTimeout } from 'node:timers/promises'
import { pino } from 'pino'
import { loadConfig } from '../../load-config.ts'
import { joinAtStart } from '../../../../src/node/program/join/join-at-start.ts'
import { runNode } from '../../../../src/node/program/run-node.ts'
import { MeshError } from '../../../../src/base/errors.ts'
import { systemRandom } from '../../../../src/base/random.ts'
import { replaceFile } from '../../../../src/io/fs/replace-file.ts'
import {
  identityDirectory,
  openReplacementIdentity,
  readPeerId,
} from '../../../../src/node/process/identity.ts'
import { openNodeDirectory } from '../../../../src/node/process/node-directory.ts'
import { readMembership } from '../../../../src/node/trust/membership-file.ts'
import {
  decodeJoinToken,
  encodeJoinToken,
  type JoinToken,
} from '../../../../src/wire/trust/join-token.ts'
import { shortId } from '../../../../src/wire/trust/short-id.ts'
import { temporaryDirectory } from '../../../store/support.ts'
import { machine } from '../../machine-here.ts'
import { startNode, tokenFrom } from '../../nodes-here.ts'

const changed = (text: string, change: Partial<JoinToken>): string =>
  encodeJoinToken({ ...decodeJoinToken(text), ...change })

test('join: reads the token from stdin, then prints and stores the membership', async (t) => {
  const root = await startNode(t, 'root')
  const input = `${await tokenFrom(t, root, ['worker'], { tags: ['release'] })}\n`
  const arm = machine(t, { input })
  const told = await arm.join()
  assert.match(
    told,
    /^mesh \w{4}-\w{4}, root root at \/ip4\/127\.0\.0\.1\/tcp\/\d+: identity proved \(pinned key matches\)\njoined as worker "arm-1" \(\w{4}-\w{4}\), tag release\nnext: mesh-node --data /,
  )
  // The suggested command installs a service for this node.
  const [, boot = ''] = /start it at boot, too: mesh-node (.*)\n/.exec(told) ?? []
  assert.equal(boot, `install-service --data ${arm.data}`)
  const unit = await arm.run('install-service', '--print')
  assert.match(unit, new RegExp(`^ExecStart=\\S+ run --data=${arm.data}$`, 'm'))
  const membership = await readMembership(identityDirectory(arm.data))
  assert.deepEqual(membership?.parents, root.ready.listen)
  // Roles, name and parents come from the membership.
  const shown = await arm.check('--name', 'other')
  assert.match(shown, /^roles = \["worker"\] +# the mesh that it has joined$/m)
  assert.match(shown, /^name = "arm-1" +# the mesh that it has joined$/m)
  assert.match(shown, /^parents = \["\/ip4\/127\..*# the mesh that it has joined$/m)
})

test('join: if the node cannot start after the join, the command says how to start it', async (t) => {
  const root = await startNode(t, 'root')
  const { system, data, nameNow } = machine(t, { input: await tokenFrom(t, root, ['worker']) })
  const printed: string[] = []
  const taken = new MeshError('MESH0103', 'the port is taken')
  const code = await runNode(['join', '--run', '--data', data], {
    ...system,
    err: (text) => void printed.push(text),
    loadDaemon: () => Promise.reject(taken),
  })
  assert.equal(code, taken.exit)
  assert.equal(
    printed.at(-2),
    `the node has joined, so it starts without a token: mesh-node --data ${data}\n`,
  )
  assert.match(printed.at(-1) ?? '', /MESH0103.*the port is taken/)
  assert.notEqual(await nameNow(), undefined)
})

test('join: a wrong root and an unreachable root give different errors', async (t) => {
  const [root, other] = [await startNode(t, 'root'), await startNode(t, 'other')]
  const token = await tokenFrom(t, root, ['worker'])
  const { peerId } = other.ready
  await assert.rejects(machine(t).join(changed(token, { root: peerId })), {
    code: 'MESH0112',
    message: new RegExp(
      `is not the root of the token: expected ${shortId(peerId)}, got ${shortId(root.ready.peerId)}$`,
    ),
  })
  await assert.rejects(machine(t).join(changed(token, { places: [['127.0.0.1', 1, 0]] })), {
    code: 'MESH0120',
    message: '/ip4/127.0.0.1/tcp/1: connect ECONNREFUSED',
    hints: [
      'only the machine of the root can use this token: for others start the root with --listen :7421 --http :7420, and make another token there',
    ],
  })
  await assert.rejects(machine(t).join(changed(token, { places: [['127.0.0.1', 0, 7420]] })), {
    code: 'MESH0120',
    message: 'the join token names no address for nodes',
  })
  // The failed tries have not consumed the token.
  assert.match(await machine(t).join(token), /joined as worker/)
})

test('join: fails with a hint to stop the node if its data directory is in use', async (t) => {
  const root = await startNode(t, 'root')
  const token = await tokenFrom(t, root, ['worker'])
  const taken = machine(t)
  await using _ = await openNodeDirectory({ path: taken.data, temporary: taken.directory })
  await assert.rejects(taken.join(token), {
    code: 'MESH0105',
    hints: [
      `look at it: mesh status --data ${taken.data}`,
      'if systemd runs it: join with --service; else stop it, then join again',
    ],
  })
})

test('join: --service stops a running service and starts it again, even on failure', async (t) => {
  const root = await startNode(t, 'root')
  const token = await tokenFrom(t, root, ['worker'])
  using place = temporaryDirectory()
  const told = join(place.path, 'told')
  const script = `#!/bin/sh\necho "$2 $3" >> ${told}\n`
  for (const name of ['systemctl', 'loginctl'])
    await writeFile(join(place.path, name), script, { mode: 0o755 })
  const orders = async (): Promise<string[]> => {
    const lines = (await readFile(told, 'utf8')).trim().split('\n')
    await rm(told)
    return lines.filter((line) => /^(stop|start|restart) /.test(line))
  }
  const arm = machine(t, { env: { PATH: `${place.path}:/usr/bin:/bin` } })
  const refused = arm.join(changed(token, { secret: new Uint8Array(16) }), '--service')
  await assert.rejects(refused, { code: 'MESH0111' })
  assert.deepEqual(await orders(), ['stop mesh-node', 'start mesh-node'])
  assert.match(await arm.join(token, '--service'), /joined as worker/)
  assert.deepEqual(await orders(), ['stop mesh-node', 'restart mesh-node'])
})

test("join: the root's reason for rejecting a token is shown", async (t) => {
  const root = await startNode(t, 'root')
  const token = await tokenFrom(t, root, ['worker'])
  await machine(t).join(token, '--name', 'first')
  await assert.rejects(machine(t).join(token), {
    code: 'MESH0111',
    message:
      /this join token was used by "first" on 20\d\d-\d\d-\d\d \d\d:\d\d UTC \(single use\)$/,
    hints: ['ask for a new one: mesh token create'],
  })
  await assert.rejects(machine(t).join(changed(token, { secret: new Uint8Array(16) })), {
    code: 'MESH0111',
    message: /this mesh knows no such join token$/,
  })
  await assert.rejects(machine(t).join(token.slice(0, -1)), { code: 'MESH0110' })
})

test('join: --new-key replaces the key and the membership atomically', async (t) => {
  const root = await startNode(t, 'root')
  const arm = machine(t)
  const used = await tokenFrom(t, root, ['worker'])
  await arm.join(used)
  const identity = identityDirectory(arm.data)
  const filesNow = async (): Promise<Buffer[]> =>
    Promise.all(['key', 'membership'].map((name) => readFile(join(identity, name))))
  const before = await filesNow()
  await assert.rejects(arm.join(used, '--new-key'), { code: 'MESH0111' })
  assert.deepEqual(await filesNow(), before)

  // Simulate crashes after the certificate was issued: before the old key was replaced, and after.
  const token = await tokenFrom(t, root, ['store'])
  const { peerId } = await openReplacementIdentity(
    { random: systemRandom() },
    { directory: arm.data },
  )
  assert.match(await arm.join(token, '--new-key'), /\njoined as store "arm-1-2" /)
  const [key = '', membership = ''] = await filesNow()
  assert.equal(await readPeerId(identity), peerId)
  await Promise.all([
    writeFile(join(identity, 'key'), before[0] ?? ''),
    writeFile(join(identity, 'membership'), before[1] ?? ''),
    writeFile(join(identity, 'membership.next'), membership, { mode: 0o600 }),
  ])
  assert.match(await arm.check(), /^roles = \["worker"\]/m)
  await writeFile(join(identity, 'key'), key)
  assert.match(await arm.check(), /^roles = \["store"\]/m)
  assert.deepEqual(await filesNow(), [key, membership])
})

test('join: switching to another mesh requires --force', async (t) => {
  const [root, other] = [await startNode(t, 'root'), await startNode(t, 'other')]
  const arm = machine(t)
  await arm.join(await tokenFrom(t, root, ['worker']))
  const mesh = await arm.nameNow()
  // The same mesh once more, for other roles.
  assert.match(await arm.join(await tokenFrom(t, root, ['store'])), /joined as store "arm-1"/)
  const elsewhere = await tokenFrom(t, other, ['worker'])
  await assert.rejects(arm.join(elsewhere), {
    code: 'MESH0604',
    message: `this node belongs to the mesh ${shortId(mesh ?? '')}`,
    hints: ['leave that one: --force', 'or belong to both: --data DIR'],
  })
  assert.equal(await arm.nameNow(), mesh)
  await arm.join(elsewhere, '--force')
  assert.notEqual(await arm.nameNow(), mesh)
})

test('join: a root that has members refuses to join another mesh', async (t) => {
  const [root, other] = [await startNode(t, 'root'), await startNode(t, 'other')]
  await machine(t).join(await tokenFrom(t, root, ['worker']))
  const elsewhere = await tokenFrom(t, other, ['worker'])
  await root.stop()
  await assert.rejects(machine(t).join(elsewhere, '--data', root.directory), {
    code: 'MESH0604',
    message: 'this node is the root of a mesh with 1 other member, arm-1 among them',
  })
  // A root without members may join.
  await other.stop()
  const alone = await startNode(t, 'alone')
  const token = await tokenFrom(t, alone, ['worker'])
  assert.match(await machine(t).join(token, '--data', other.directory), /joined as worker/)
})

test('join: --join-token-file is read only at the first start', async (t) => {
  const root = await startNode(t, 'root')
  const cloud = machine(t)
  const file = join(cloud.directory, 'token')
  const argv = ['--data', cloud.data, '--join-token-file', file]
  const config = loadConfig(argv, {}, cloud.system.io)
  await assert.rejects(joinAtStart(config, cloud.system), { code: 'MESH0104', where: file })
  // A shell leaves such a file if the command that should print the token fails.
  await writeFile(file, '\n')
  await assert.rejects(joinAtStart(config, cloud.system), { code: 'MESH0110', where: file })
  await writeFile(file, await tokenFrom(t, root, ['worker']))
  await joinAtStart(config, cloud.system)
  const mesh = await cloud.nameNow()
  assert(mesh !== undefined)
  await rm(file)
  await joinAtStart(config, cloud.system)
  assert.equal(await cloud.nameNow(), mesh)
})

test('join: at its first start a machine waits for a root that does not answer yet', async (t) => {
  const root = await startNode(t, 'root')
  const cloud = machine(t)
  const file = join(cloud.directory, 'token')
  const token = await tokenFrom(t, root, ['worker'])
  await writeFile(file, changed(token, { places: [['127.0.0.1', 1, 0]] }))
  const argv = ['--data', cloud.data, '--join-token-file', file]
  const config = loadConfig(argv, {}, cloud.system.io)
  // Under systemd the node exits instead, and is restarted.
  const service = { ...cloud.system, env: { NOTIFY_SOCKET: '/run/notify' } }
  await assert.rejects(joinAtStart(config, service), { code: 'MESH0120' })
  const told: string[] = []
  const log = pino({}, { write: (line: string) => void told.push(line) })
  const joining = joinAtStart(config, { ...cloud.system, createLogger: async () => log })
  while (told.length === 0) await setTimeout(5)
  replaceFile(file, token)
  await joining
  assert(await cloud.nameNow())
  assert.match(
    told.join(''),
    /ECONNREFUSED.*"the root does not answer; this node joins when it does"/,
  )
})

test('join: a missing token and extra arguments are reported', async (t) => {
  await assert.rejects(machine(t).join(), {
    code: 'MESH0110',
    message: 'there is no join token',
  })
  await assert.rejects(machine(t).join('a', 'b'), {
    code: 'MESH0002',
    message: 'mesh-node join: "b" is one argument too many',
  })
  assert.match(await machine(t).join('--help'), /^Usage: mesh-node join \[TOKEN\] \[flags\]\n/)
})
