/** Tests of build secrets: which users may use them, which nodes receive them, and their confidentiality. */
import assert from 'node:assert/strict'
import { readdir, readFile, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { secretsFetcher } from '../../../src/node/coordinator/calls/query-secrets.ts'
import { fileDocument } from '../../../src/node/state/documents.ts'
import { SecretVault } from '../../../src/node/trust/secret-vault.ts'
import { SecretsApi } from '../../../src/node/coordinator/routes/secrets-api.ts'
import type { Principal } from '../../../src/node/trust/caller-authenticator.ts'
import { JobView } from '../../../src/wire/api/api.ts'
import {
  FetchSecretsResponse,
  SECRETS_MAX,
  FetchSecretsRequest,
  PutSecretRequest,
} from '../../../src/wire/trust/secrets.ts'
import { derivation, requestWire } from '../../scheduler/samples.ts'
import { failed } from '../../scheduler/world.ts'
import { StepClock, temporaryDirectory } from '../../store/support.ts'
import { never } from '../hosts.ts'
import { Bench } from '../owner-bench.ts'

const VALUE = 'hunter2-and-more'
const order = (change: Partial<PutSecretRequest> = {}): PutSecretRequest => ({
  tag: 'release',
  users: [],
  value: Buffer.from(VALUE).toString('base64'),
  ...change,
})
const upload = derivation('upload', { run: { credentials: ['npm'] } })
const requestOf = (user: string) => requestWire('r', [upload, derivation('a')], { user })

async function openStore(directory: string, change: Partial<PutSecretRequest> = {}) {
  const store = new SecretVault({ clock: new StepClock() }, fileDocument(directory, 'secrets'))
  await store.put('npm', order(change), 'ann')
  return store
}

test('secrets: the value is stored in one private file and never listed', async () => {
  using place = temporaryDirectory()
  const store = await openStore(place.path, { users: ['ben'] })
  const view = { name: 'npm', tag: 'release', users: ['ben'], by: 'ann' }
  assert.deepEqual(store.list(), [{ ...view, at: '2023-11-14T22:13:20.000Z' }])
  assert.deepEqual(await readdir(place.path), ['secrets'])
  const path = join(place.path, 'secrets')
  assert.equal((await stat(path)).mode & 0o777, 0o600)
  const again = new SecretVault({ clock: new StepClock() }, fileDocument(place.path, 'secrets'))
  assert.deepEqual(again.list(), store.list())
  await again.remove('npm')
  assert(!(await readFile(path)).includes(VALUE), 'what was removed is gone from the disk')
})

test('secrets: only the creator and the allowed users may use a secret', async () => {
  using place = temporaryDirectory()
  const store = await openStore(place.path, { users: ['ben', 'ci/local'] })
  for (const user of ['ann', 'ann/local', 'ben', 'ben/local', 'ci/local'])
    store.admit(requestOf(user))
  for (const user of ['eve', 'annie', 'ci', 'ci/shared', '*'])
    assert.throws(() => store.admit(requestOf(user)), {
      code: 'MESH0603',
      message: `${user} may not use the secret npm`,
      hints: [`an operator allows it: mesh secret set npm --tag release --user ${user}`],
    })
  await store.put('npm', order({ users: ['*'] }), 'ann')
  store.admit(requestOf('eve'))
  await store.remove('npm')
  assert.throws(() => store.admit(requestOf('ann')), {
    code: 'MESH0601',
    message: 'this mesh has no secret "npm"',
  })
  await assert.rejects(store.remove('abcd0123456789abcd0123456789'), {
    message: 'this mesh has no secret "abcd…"',
  })
})

test('secrets: a new member does not inherit the rights of a former member with the same name', async () => {
  using place = temporaryDirectory()
  const store = await openStore(place.path, { users: ['ben', 'ci/local', 'annie'] })
  for (const member of ['ann', 'ci']) await store.disown(member)
  const again = new SecretVault({ clock: new StepClock() }, fileDocument(place.path, 'secrets'))
  for (const user of ['ann', 'ci/local'])
    assert.throws(() => again.admit(requestOf(user)), { code: 'MESH0603' })
  for (const user of ['ben', 'annie']) again.admit(requestOf(user))
})

test("secrets: a derivation that uses a secret runs only on nodes with the secret's tag", async () => {
  using place = temporaryDirectory()
  const store = await openStore(place.path)
  const { graph } = store.admit(requestOf('ann'))
  assert.deepEqual(
    graph.derivations.map(({ name, needs }) => [name, needs.features]),
    [
      ['upload', ['tag:release']],
      ['a', []],
    ],
  )
})

test('secrets: at most 256 secrets can be stored', async () => {
  using place = temporaryDirectory()
  const store = await openStore(place.path)
  for (let n = 1; n < SECRETS_MAX; n++) await store.put(`s${n}`, order(), 'ann')
  await assert.rejects(store.put('one-more', order(), 'ann'), { code: 'MESH0211' })
  await store.put('npm', order({ tag: 'other' }), 'ann')
  assert.equal(store.list().find(({ name }) => name === 'npm')?.tag, 'other')
})

/** Opens a root that has the secret and a running attempt that needs it. */
async function openApi(directory: string) {
  const stack = new AsyncDisposableStack()
  const bench = stack.use(await Bench.open())
  bench.node('w1')
  await bench.submit('r', [upload], { user: 'ann' })
  const { attempts } = await bench.call(JobView, 'GET', '/api/jobs/upload')
  const attempt = attempts[0]?.id ?? ''
  const secrets = await openStore(directory)
  const { state } = bench.owner.scheduler
  const rootTags: string[] = []
  const api = new SecretsApi({
    secrets,
    state,
    selfName: () => 'root',
    ownTags: () => rootTags,
    isMember: (name) => name === 'ben',
  })
  const said: string[] = []
  /** Requests the secrets like a worker, and records the traffic that relays would see. */
  const ask = async (principal: Principal) => {
    const give = secretsFetcher(async (path, text) => {
      const body = FetchSecretsRequest.parse(JSON.parse(text))
      const answer = api.release(body, { verb: 'POST', path, body: text, principal, hops: 3 })
      said.push(text, JSON.stringify(answer))
      return answer
    })
    return give({ attempt }, { signal: never })
  }
  return {
    bench,
    api,
    rootTags,
    secrets,
    attempt,
    ask,
    said,
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  }
}

const worker = (user: string, ...tags: readonly string[]): Principal => ({
  user,
  roles: ['worker'],
  tags,
})

test("secrets: a node whose certificate has the secret's tag receives the value, and relays cannot read it", async () => {
  using place = temporaryDirectory()
  await using root = await openApi(place.path)
  const given = await root.ask(worker('w1', 'release'))
  assert.deepEqual(
    given.map(({ name, value }) => [name, Buffer.from(value).toString()]),
    [['npm', VALUE]],
  )
  assert.equal(root.said.length, 2)
  for (const text of root.said) {
    const { sealed = '' } = FetchSecretsResponse.partial().parse(JSON.parse(text))
    assert(!text.includes(VALUE) && !Buffer.from(sealed, 'base64').includes(VALUE))
  }
})

test("secrets: a worker, also the root's, is denied a secret unless it has the secret's tag", async () => {
  using place = temporaryDirectory()
  await using root = await openApi(place.path)
  await assert.rejects(root.ask(worker('w1', 'arm-lab')), {
    code: 'MESH0603',
    message: 'w1 is not given the secret npm: it lacks the tag release',
  })
  await assert.rejects(root.ask(worker('root')), { code: 'MESH0603' })
  root.rootTags.push('release')
  assert.equal((await root.ask(worker('root'))).length, 1)
})

test('secrets: access is denied if the user lost permission after submitting', async () => {
  using place = temporaryDirectory()
  await using root = await openApi(place.path)
  await root.secrets.put('npm', order({ users: ['ben'] }), 'eve')
  await assert.rejects(root.ask(worker('w1', 'release')), {
    code: 'MESH0603',
    message: 'ann may not use the secret npm',
  })
})

test('secrets: are released only to running attempts', async () => {
  using place = temporaryDirectory()
  await using root = await openApi(place.path)
  const told = { usage: null, phases: {}, bytes: { peer: 0, mirror: 0, local: 0 } }
  root.bench.tell('w1', [{ attempt: root.attempt, outcome: failed, ...told }])
  await assert.rejects(root.ask(worker('w1', 'release')), {
    code: 'MESH0601',
    message: `no attempt ${root.attempt} runs that is given secrets`,
  })
})

test('secrets: can be set only directly at the root, not through relays', async () => {
  using place = temporaryDirectory()
  await using root = await openApi(place.path)
  const set = (name: string, hops: number) => {
    const principal = { user: 'ann', roles: ['operator' as const], tags: [] }
    return root.api.set(name, PutSecretRequest.parse(order()), {
      verb: 'POST',
      path: '',
      body: '',
      principal,
      hops,
    })
  }
  assert.equal((await set('two', 0)).by, 'ann')
  await assert.rejects(set('two', 1), {
    code: 'MESH0604',
    message: 'nodes on the way could read the secret: set it at the root',
  })
  await assert.rejects(set('Two', 0), { code: 'MESH0210', message: /^name of a secret: / })
})
