/** Uses a released version to create fixtures: named caches, a bucket, a VM policy, a set, saved sources, backups and etcd state. */
import assert from 'node:assert/strict'
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import type { BucketClient } from '../src/store/bucket/bucket-client.ts'
import { Status } from '../src/wire/api/api.ts'
import { CacheClient, untilReplicas } from '../test/e2e/caches/cache-client.ts'
import { startEtcd } from '../test/support/etcd.ts'
import { startS3Server } from '../test/support/s3-server.ts'
import { run, until, type Cluster, type Daemon } from './cluster.ts'
import { freePort } from './free-port.ts'

/** The maximum lifetime of certificates, tokens and cache entries. */
const LIFE = '3650d'
const FILES = {
  'root.toml': `[trust]\ncertificate-life = "${LIFE}"\nvm-members = ["pr-*"]\n`,
  passphrase: 'the passphrase of a test\n',
  'pinned/file': 'pinned text',
  'layer/file': 'of the image',
  'graph.mesh.toml': `mesh = 1
[derivation.saved]
builder = "/bin/sh"
args = ["-c", "echo in the bucket > $out"]
sealed = false
`,
  source: 'only the store has this source\n',
  'waiting.mesh.toml': `mesh = 1
[derivation.waiting]
builder = "/bin/sh"
args = ["-c", "cat $in > $out"]
inputs.in = { path = "source" }
sealed = false
needs.features = ["gate"]
`,
  'run-1.mesh.toml': setGraph('1', 'echo > $out'),
  'run-2.mesh.toml': setGraph('2', 'exit 3'),
}

function setGraph(version: string, script: string): string {
  return `mesh = 1
[derivation.lib]
version = "${version}"
builder = "/bin/sh"
args = ["-c", "${script}"]
sealed = false

[derivation.app]
builder = "/bin/sh"
args = ["-c", "cat $lib > $out"]
inputs.lib = { output = "lib" }
sealed = false
`
}

/** Returns the paths below the cluster's directory that `test/compat/services.test.ts` needs. */
export async function leaveServices(cluster: Cluster, programs: string): Promise<string[]> {
  const at = (path: string): string => join(cluster.directory, path)
  const mesh = async (daemon: Daemon, line: string): Promise<string> => {
    const ended = await cluster.mesh(daemon, line.split(' '), { cwd: cluster.directory })
    assert.equal(ended.code, 0, `mesh ${line}: ${ended.stderr}`)
    return ended.stdout.trim()
  }
  for (const [path, text] of Object.entries(FILES)) {
    mkdirSync(dirname(at(path)), { recursive: true })
    writeFileSync(at(path), text)
  }
  await using server = await startS3Server()
  await using bucket = await server.createBucket('released')
  const listen = `/ip4/127.0.0.1/tcp/${await freePort()}`
  const startRoot = (...args: readonly string[]): Promise<Daemon> =>
    cluster.start({
      name: 'root',
      role: 'root',
      listen,
      args: ['--config', at('root.toml'), ...args],
    })
  const root = await startRoot()
  const add = async (name: string, role: string, ...args: readonly string[]): Promise<Daemon> => {
    const token = await mesh(root, `token create --quiet --role ${role}`)
    await run(join(programs, 'mesh-node'), ['join', '--data', at(name), '--name', name, token])
    return cluster.start({ name, args: ['--isolation', 'host', ...args] })
  }
  const store = await add('s1', 'store,operator', '--endpoint', ...bucket.args)
  const confined = await add('pr-1', 'client,worker')

  await mesh(root, `cache create main --quota 1G --max-age ${LIFE}`)
  const pass = (name: string): Promise<string> =>
    mesh(root, `token pass --cache main --write --name ${name} --ttl ${LIFE} --quiet`)
  const [token, cleared] = [await pass('ci'), await pass('bad')]
  await untilReplicas(root, 's1')
  assert.equal(await new CacheClient(store.file.http, { token }).put('key', 'value'), 200)
  assert.equal(await new CacheClient(store.file.http, { token: cleared }).put('poison', 'x'), 200)
  await mesh(root, 'submit run-1.mesh.toml --set nightly')
  const breaking = ['submit', at('run-2.mesh.toml'), '--set', 'nightly']
  assert.equal((await cluster.mesh(root, breaking, { cwd: cluster.directory })).code, 1)
  const history: unknown = JSON.parse(await mesh(root, 'sets history nightly lib --json'))
  const packages: unknown = JSON.parse(await mesh(root, 'sets packages nightly --json'))
  const waiting = await mesh(store, 'submit waiting.mesh.toml --detach --wait-limit 30d')
  await until('the store to save its sources', async () => {
    const path = at('s1/store/sources.json')
    return (existsSync(path) && readFileSync(path, 'utf8').includes('"digest"')) || undefined
  })
  const built: unknown = JSON.parse(await mesh(root, 'submit graph.mesh.toml --json'))
  const pinned = await mesh(store, 'put pinned')
  await mesh(store, `pin ${pinned} --label kept`)
  const image = await mesh(store, 'image put base layer --system any')
  await until('all of it to be in the bucket', async () => {
    const state = Status.parse(JSON.parse(await mesh(root, 'status --json'))).bucket
    return (state?.waiting === 0 && state.pins + state.images === 2) || undefined
  })
  await mesh(root, 'cache clear main --by token:bad')
  await mesh(root, 'backup plain.backup')
  await mesh(root, 'backup encrypted.backup --passphrase-file passphrase')
  await Promise.all([store.stop(), confined.stop()])
  await root.stop()
  await download(bucket.objects, at('bucket'))

  assert.equal((await run('cp', ['-a', at('root'), at('root-alone')])).code, 0)
  await using etcd = await startEtcd(cluster.directory, { count: 1 })
  const leader = await startRoot('--etcd', etcd.urls.join())
  await until('the root to lead', async () => {
    return (await cluster.mesh(leader, ['cache', 'create', 'later'])).code === 0 || undefined
  })
  await leader.stop()
  assert.equal((await etcd.control('snapshot', 'save', at('etcd.snapshot'))).code, 0)
  renameSync(at('root'), at('root-in-etcd'))
  writeFileSync(
    at('told.json'),
    JSON.stringify({ token, built, pinned, image, set: { history, packages }, waiting }),
  )
  return [
    ...['told.json', 'root.toml', 'passphrase', 'graph.mesh.toml', 'bucket', 'etcd.snapshot'],
    ...['plain.backup', 'encrypted.backup', 'root-alone', 'root-in-etcd', 's1', 'pr-1'],
  ]
}

async function download(objects: BucketClient, directory: string): Promise<void> {
  const { signal } = new AbortController()
  for await (const { key, sizeBytes } of objects.list(signal)) {
    const bytes = await objects.read({ key, offsetBytes: 0, lengthBytes: sizeBytes }, signal)
    assert(bytes !== undefined, key)
    mkdirSync(dirname(join(directory, key)), { recursive: true })
    await writeFile(join(directory, key), bytes)
  }
}
