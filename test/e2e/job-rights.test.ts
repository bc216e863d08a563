/** Tests that a job, and another account of a machine, get none of a node's rights. @root */
import assert from 'node:assert/strict'
import { chmodSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { compileNoNamespaces, lacksSandbox } from '../support/namespaces.ts'
import { lacks } from '../support/needs.ts'
import { openMesh, submitted, until, type Desk, type Mesh } from './meshes.ts'

const skip =
  lacks('setpriv', 'curl') ||
  lacksSandbox() ||
  (process.geteuid?.() !== 0 && 'only root can become another user')
const USER = 65_534
const OTHER = 65_533

const as = (uid: number): string[] => [`--reuid=${uid}`, `--regid=${uid}`, '--clear-groups']
const STATUS = ['-s', '-o', '/dev/null', '-w', '%{http_code}']

const statusFor = async (uid: number, ...args: readonly string[]): Promise<string> =>
  (await run('setpriv', [...as(uid), 'curl', ...STATUS, ...args])).stdout

function asUser(mesh: Mesh, name: string): string[] {
  chmodSync(mesh.directory, 0o777)
  const script = `chown -R ${USER}:${USER} "$0"/${name}; HOME=$0 exec setpriv ${as(USER).join(' ')} "$@"`
  return ['sh', '-c', script, mesh.directory]
}

const graph = (desk: Desk, derivation: object, rest = {}): string =>
  desk.write('graph.json', JSON.stringify({ mesh: 1, derivation: { job: derivation }, ...rest }))

test('job rights: only the own user of a node is trusted on loopback', { skip }, async (t) => {
  await using mesh = await openMesh(t)
  const within = asUser(mesh, 'one')
  const node = await mesh.start({ name: 'one', role: 'root,worker,store', within })
  const desk = mesh.desk(node)
  await desk.untilReady('one')
  assert.equal((await desk.mesh('cache', 'create', 'team')).code, 0)
  assert.equal((await desk.mesh('put', desk.write('private', 'a source'))).code, 0)
  const blob = `${node.file.http}/cas/${sha256('a source')}`
  const entry = `${node.file.http}/cache/team/key`
  const write = ['-X', 'PUT', '--data', 'value']

  await t.test('another account reads no blob and no result, but the binary cache', async () => {
    assert.equal(await statusFor(USER, blob), '200')
    assert.equal(await statusFor(0, blob), '200')
    assert.equal(await statusFor(OTHER, blob), '403')
    assert.equal(await statusFor(OTHER, blob.replace('/cas/', '/ac/')), '403')
    assert.equal(await statusFor(OTHER, '--data', '', `${node.file.http}/cas/batch`), '403')
    assert.equal(await statusFor(USER, '-H', 'x-forwarded-for: 192.0.2.1', blob), '403')
    assert.equal(await statusFor(OTHER, `${node.file.http}/nix/nix-cache-info`), '200')
    const token = (await desk.mesh('token', 'pass')).stdout.trim()
    assert.equal(await statusFor(OTHER, '-H', `authorization: Bearer ${token}`, blob), '200')
  })

  await t.test('a job with network access is a stranger', async () => {
    const curl = `curl ${STATUS.join(' ')}`
    const script = `{ ${curl} ${write.join(' ')} ${entry}; echo; ${curl} ${blob}; } > $out`
    const job = { builder: '/bin/sh', args: ['-c', script], network: true }
    const built = await desk.mesh('submit', graph(desk, job))
    assert.equal(built.code, 0, built.stderr)
    assert.equal(desk.read('result/job'), '401\n403')
    assert.equal(await statusFor(USER, entry), '404')
    assert.equal(await statusFor(USER, ...write, entry), '200')
  })

  await t.test('a download that the node makes for a job is a stranger', async () => {
    assert.equal(await statusFor(USER, entry), '200')
    const source = { urls: [entry], sha256: sha256('another value') }
    const job = { builder: '/bin/true', inputs: { src: { source: 'entry' } } }
    const file = graph(desk, job, { sources: { entry: source } })
    const [failure] = submitted(await desk.mesh('submit', '--json', file)).failures
    assert.match(failure?.message ?? '', /HTTP status 401/)
  })

  await t.test('a node in a sandbox is not admitted without a certificate', async () => {
    const sandboxed = [...asUser(mesh, 'inner'), 'unshare', '--user', '--map-current-user']
    await mesh.start({ name: 'inner', role: 'client', parents: [node], within: sandboxed })
    await until('the refusal', async () => {
      const { stdout } = await run('cat', [`${node.directory}.log`])
      return stdout.includes('it shows no certificate of this mesh') || undefined
    })
    const beside = asUser(mesh, 'beside')
    await mesh.start({ name: 'beside', role: 'worker', parents: [node], within: beside })
    await desk.untilReady('beside')
  })
})

test(
  "job rights: a machine without a sandbox runs others' jobs only if its owner allows that",
  { skip },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const relay = await mesh.start({ name: 'relay', role: 'relay', parents: [root] })
    const within = [compileNoNamespaces(mesh.directory), 'docker']
    const options = { name: 'docker', role: 'worker,client', parents: [relay], within }
    const worker = await mesh.start(options)
    const [stranger, owner] = [mesh.desk(root), mesh.desk(worker)]
    const secret = join(mesh.directory, 'secret')
    writeFileSync(secret, 'of the owner', { mode: 0o600 })
    const reading = (mark: string): object => ({
      builder: '/bin/sh',
      args: ['-c', `cat ${secret} > $out # ${mark}`],
      sealed: false,
    })

    assert.equal((await owner.mesh('submit', graph(owner, reading('own')))).code, 0)
    assert.equal(owner.read('result/job'), 'of the owner')

    const refused = await stranger.mesh('submit', '--no-wait', graph(stranger, reading('other')))
    assert.equal(refused.code, 4, refused.stderr)
    assert.match(refused.stderr, /runs only the jobs of its own user/)
    assert.match(refused.stderr, /mesh-node --isolation host/)

    const own = await mesh.start({ name: 'own', role: 'worker', parents: [root] })
    await stranger.untilReady('own')
    await stranger.mesh('drain', 'own')
    const waiting = await stranger.mesh('submit', '--detach', graph(stranger, reading('waits')))
    const why = await until('the job to wait for the drained worker', async () => {
      const { stdout } = await stranger.mesh('why', waiting.stdout.trim())
      return stdout.includes('mesh undrain') ? stdout : undefined
    })
    assert.match(why, /mesh-node --isolation host/)
    await stranger.mesh('cancel', waiting.stdout.trim())
    await own.stop()

    await worker.stop()
    await mesh.start({ ...options, args: ['--isolation', 'host'] })
    assert.equal((await stranger.mesh('submit', graph(stranger, reading('other')))).code, 0)
    assert.equal(stranger.read('result/job'), 'of the owner')
  },
)
