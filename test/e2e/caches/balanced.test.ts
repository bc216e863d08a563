/** Real clients behind contrib/nginx/endpoint.conf, which spreads their calls over two endpoints, while nodes stop. */
import assert from 'node:assert/strict'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { TOOL_SETTINGS } from '../../../src/cli/cache/tool-settings.ts'
import { encode, Message, set } from '../../../src/gateway/grpc/protobuf.ts'
import * as m from '../../../src/gateway/reapi/messages.ts'
import { publicKeyFromSecret } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { JobView } from '../../../src/wire/api/api.ts'
import { refOfBytes, sha256 } from '../../../src/wire/core/digest.ts'
import { CreateBearerTokenResponse } from '../../../src/wire/api/members.ts'
import { CAS } from '../../gateway/reapi/remote-client.ts'
import { lacks, NEWER_BAZEL } from '../../support/needs.ts'
import { Bazel } from '../bazel/bazel.ts'
import { until } from '../meshes.ts'
import { openNix } from '../nix/nix.ts'
import { CacheClient, makeToken, order, send } from './cache-client.ts'
import { openTwoEndpoints } from './two-endpoints.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

test(
  'endpoints: Bazel executes and caches through nginx',
  { skip: lacks('openssl', 'nginx', 'a newer Bazel') },
  async (t) => {
    const { mesh, root, a, b, origin, tls, ca, pass, requests, startWorker } =
      await openTwoEndpoints(t)
    await startWorker()
    const { text: token } = await makeToken(root, { name: 'ci', mayWrite: true })
    const denied = {
      '/cache/main/k': 401,
      '/api/status': 403,
      '/nix/nix-cache-info': 401,
      [`/cas/${sha256('')}`]: 403,
    }
    for (const [path, status] of Object.entries(denied))
      assert.equal(
        (await send(origin + path, { ca })).status,
        status,
        `the proxy is no local user: ${path}`,
      )

    await using bazel = new Bazel(join(mesh.directory, 'bazel/work'), a, NEWER_BAZEL)
    const made = (path: string): string =>
      readFileSync(join(bazel.directory, 'bazel-bin', path), 'utf8')
    const grpcs = origin.replace('https', 'grpcs')
    const build = async (shown: string, ...flags: readonly string[]): Promise<string> => {
      await bazel.clean()
      bazel.write(
        '.bazelrc',
        `build --tls_certificate=${tls.authority} --remote_header=authorization="Bearer ${shown}"\n`,
      )
      const { code, text } = await bazel.build(...flags, '//app:second', '//app:counted')
      assert.equal(code, 0, text)
      assert.equal(made('app/second.txt'), 'world\nworld\n')
      return text
    }
    const asCache = ['--remote_executor=', `--remote_cache=${grpcs}`, '--remote_instance_name=main']
    assert.doesNotMatch(await build(token, ...asCache), /remote cache hit/)
    assert.match(await build(token, ...asCache), /3 remote cache hit/)

    // One endpoint stops in the middle of a build, with outputs that Bazel has not downloaded.
    bazel.write(
      'many/BUILD',
      `
[genrule(name = "n%d" % n, outs = ["%d.txt" % n], cmd = "sleep 0.3; echo %d > $@" % n) for n in range(12)]
genrule(name = "sum", srcs = [":n%d" % n for n in range(12)], outs = ["sum.txt"], cmd = "echo $$(cat $(SRCS)) > $@")
`,
    )
    const building = build(
      pass,
      `--remote_executor=${grpcs}`,
      '--remote_retries=10',
      '--jobs=6',
      '--remote_instance_name=main',
      '//many:sum',
    )
    await Promise.race([
      building,
      until('some jobs to end', async () =>
        (await requests()).find(({ counts }) => counts.built >= 5),
      ),
    ])
    await a.stop()
    await building
    assert.equal(made('many/sum.txt'), '0 1 2 3 4 5 6 7 8 9 10 11\n')
    const [request, ...others] = await requests()
    assert.deepEqual(others, [])
    const jobs = JobView.array().parse(await order(root, `jobs?request=${request?.id}`))
    assert(jobs.some(({ name }) => name.startsWith('many_sum.Genrule-')))
    const { text: reader } = await makeToken(root, { name: 'dev', mayWrite: false })
    for (const flags of [asCache, ['--remote_executor=', `--remote_cache=${origin}/cache/main`]])
      assert.match(await build(reader, ...flags, '//many:sum'), /16 remote cache hit/)

    // With the printed settings, a build survives the eviction of an output that was a hit.
    const { lines } = TOOL_SETTINGS.bazel({
      name: 'main',
      origin: b.file.http ?? '',
      mayWrite: true,
    })
    bazel.write('.bazelrc', lines.join('\n'))
    bazel.write('mesh-token.bazelrc', `build --remote_header='Authorization=Bearer ${token}'`)
    for (const flags of [[], ['--config=mesh-lazy']]) {
      await bazel.clean()
      assert.match(
        (await bazel.build('--remote_executor=', ...flags, '//app:second')).text,
        /2 remote cache hit/,
      )
      if (flags.length === 0) assert(existsSync(join(bazel.directory, 'bazel-bin/app/first.txt')))
    }
    await order(root, 'caches/main/clear', {})
    bazel.write(
      'app/BUILD',
      readFileSync(join(bazel.directory, 'app/BUILD'), 'utf8').replace('ls app', 'ls -a app'),
    )
    const { code, text } = await bazel.build(
      '--remote_executor=',
      '--config=mesh-lazy',
      '//app:second',
    )
    assert.deepEqual([code, /retrying/.test(text)], [0, true], text)
  },
)

test(
  'endpoints: Nix uploads through nginx keep their signatures, and outlive an endpoint and the root',
  { skip: lacks('openssl', 'nginx') },
  async (t) => {
    const { mesh, root, a, b, origin, tls, ca, pass } = await openTwoEndpoints(t)
    const netrc = join(mesh.directory, 'netrc')
    writeFileSync(netrc, `machine 127.0.0.1 login mesh password ${pass}\n`)
    const [writer, reader] = ['writer', 'reader'].map((name) =>
      openNix(t, join(mesh.directory, name), { 'netrc-file': netrc }),
    )
    if (writer === undefined || reader === undefined) return
    const nix = async (store: typeof writer, ...args: readonly string[]): Promise<void> => {
      const { code, stderr } = await store.run(
        'nix',
        [...args, '--narinfo-cache-positive-ttl', '0'],
        { NIX_SSL_CERT_FILE: tls.authority },
      )
      assert.equal(code, 0, stderr)
    }
    const keyNamed = async (name: string) => {
      const [secret = ''] = await writer.lines('nix', 'key', 'generate-secret', '--key-name', name)
      writeFileSync(join(mesh.directory, name), secret)
      return { file: join(mesh.directory, name), publicKey: publicKeyFromSecret(secret) }
    }
    const narinfo = (at: string | undefined, path: string) =>
      send(`${at}/nix/${hashPartOfPath(path)}.narinfo`, {
        ca,
        headers: { authorization: `Bearer ${pass}` },
      })
    const cache = `${origin}/nix?compression=zstd`
    const ci = await keyNamed('ci-1')
    const derivation = (await writer.instantiate('graph.nix')).get('top') ?? ''
    const [path = ''] = await writer.lines('nix-store', '-r', derivation)
    await nix(writer, 'store', 'sign', '--recursive', '--key-file', ci.file, path)
    await nix(writer, 'copy', '--to', cache, path)
    await nix(writer, 'copy', '--to', cache, '--derivation', derivation)
    await nix(
      writer,
      'store',
      'sign',
      '--store',
      cache,
      '--key-file',
      (await keyNamed('qa-1')).file,
      path,
    )
    const basic = { authorization: `Basic ${btoa(`:${pass}`)}` }
    const { body } = await send(`${origin}/nix/public-key`, { ca, headers: basic })
    assert.match(String(body), /^\S+:[\w+/]{43}=\n$/)
    for (const { file } of [a, b]) {
      assert.match(String((await narinfo(file.http, derivation)).body), /^CA: text:sha256:/m)
      await until(
        'both signatures',
        async () =>
          /^Sig: ci-1:.*^Sig: qa-1:/ms.exec(String((await narinfo(file.http, path)).body)) ??
          undefined,
      )
    }

    await root.stop()
    await a.stop()
    await nix(reader, 'copy', '--from', cache, '--trusted-public-keys', ci.publicKey, path)
    assert.deepEqual(await reader.known(path), await writer.known(path))
    assert.deepEqual(await reader.lines('nix-store', '--query', '--deriver', path), [derivation])

    // A miss must not make nginx take the endpoint for dead.
    const client = new CacheClient(origin, { token: pass, authority: tls.authority })
    assert.equal(await client.put('k', 'value'), 200)
    assert.equal((await narinfo(origin, `/nix/store/${'a'.repeat(32)}-x`)).status, 404)
    assert.equal(await client.get('k'), 'value')
  },
)

test(
  'endpoints: a login is valid at every endpoint until logout or revocation',
  { skip: lacks('openssl', 'nginx') },
  async (t) => {
    const { mesh, root, a, b, origin, ca, startEndpoint } = await openTwoEndpoints(t)
    const post = (url: string, body: string, headers = {}) =>
      send(url, { ca, method: 'POST', headers }, body)
    const statusAt = async (at: string | undefined, cookie: string): Promise<number> =>
      (await send(`${at}/api/status`, { ca, headers: { cookie } })).status
    const login = async (at: string | undefined): Promise<string> => {
      const code = new URL((await mesh.desk(a).mesh('dashboard')).stdout).hash.slice(1)
      const [cookie = ''] =
        (await post(`${at}/login`, code)).headers['set-cookie']?.[0]?.split(';') ?? []
      for (const { file } of [a, b]) {
        assert.match(String((await post(`${file.http}/login`, code)).body), /MESH0111/)
        assert.equal(await statusAt(file.http, cookie), 200)
      }
      return cookie
    }
    const [first, second, third] = [
      await login(b.file.http),
      await login(origin),
      await login(origin),
    ]
    await post(`${origin}/logout`, '', { cookie: first })
    for (const { file } of [a, b]) assert.equal(await statusAt(file.http, first), 403)

    await a.kill()
    assert.equal((await send(origin, { ca, headers: { cookie: second } })).status, 200)
    await post(`${origin}/logout`, '', { cookie: second })
    const { file } = await startEndpoint('a')
    await until(
      'the missed logout',
      async () => (await statusAt(file.http, second)) === 403 || undefined,
    )
    assert.equal(await statusAt(file.http, third), 200)

    assert.equal((await mesh.desk(root).mesh('nodes', 'revoke', 'a')).code, 0)
    await until(
      'the revocation',
      async () => (await statusAt(b.file.http, third)) === 403 || undefined,
    )
  },
)

test(
  "endpoints: an invocation's operations and outputs are available at every endpoint",
  { skip: lacks('openssl', 'nginx') },
  async (t) => {
    const { a, b, requests, startWorker, clientAt } = await openTwoEndpoints(t)
    await startWorker()
    const [atA, atB] = [clientAt(a), clientAt(b)]
    assert.equal((await atB.execute(await atA.action('echo one'))).stdout, 'one\n')
    await atA.run('echo two')
    // The action outlasts the grace period after which an endpoint cancels abandoned actions.
    const moving = await atA.begin(await atB.action('sleep 2; echo moved'))
    const waiting = atB.wait(moving.name)
    await moving.untilStage(proto.EXECUTION_STAGE.executing)
    await moving.giveUp()
    await atA[Symbol.asyncDispose]()
    assert.equal((await waiting).stdout, 'moved\n')
    await until(
      'one request of three jobs',
      async () => (await requests()).map(({ counts }) => counts.built).join() === '3' || undefined,
    )

    await clientAt(a).run('echo output > o', {
      outputs: ['o'],
      action: [set(proto.ACTION.doNotCache, true)],
    })
    await a.kill()
    const refs = ['output\n', 'absent\n'].map((text) => refOfBytes(Buffer.from(text)))
    const { messages } = await clientAt(b).grpc.call(
      `${CAS}/FindMissingBlobs`,
      encode(set(proto.FIND_MISSING_BLOBS_REQUEST.blobDigests, refs.map(m.digestMessage))),
    )
    assert.deepEqual(
      [
        ...new Message(messages[0] ?? encode()).get(
          proto.FIND_MISSING_BLOBS_RESPONSE.missingBlobDigests,
        ),
      ].map(m.blobRefOfDigest),
      refs.slice(1),
    )
  },
)

test(
  'endpoints: an executed result is a hit for cache readers until it is replaced or revoked',
  { skip: lacks('openssl', 'nginx') },
  async (t) => {
    const { mesh, root, a, b, pass, startWorker, clientAt } = await openTwoEndpoints(t)
    await startWorker()
    const { text: token } = await makeToken(root, { name: 'dev', mayWrite: false })
    const [ci, reader] = [clientAt(a, pass, 'main'), clientAt(b, token, 'main')]
    const action = await ci.action('cat /proc/sys/kernel/random/uuid > o', {
      inputs: { source: 'secret' },
      outputs: ['o'],
    })
    const untilMiss = () =>
      until('a miss', async () => (await reader.cached(action)) === undefined || undefined)
    const publish = async (one = action): Promise<unknown> => {
      const { outputs, status, message } = await ci.execute(one)
      assert.equal(status, 0, message)
      assert.deepEqual(await until('a hit', () => reader.cached(one)), outputs)
      return outputs
    }
    const submitter = clientAt(
      b,
      CreateBearerTokenResponse.parse(await order(a, 'passes', { ttlMs: 600_000 })).pass,
      'main',
    )
    const other = await submitter.action('echo other > o', { outputs: ['o'] })
    assert.deepEqual((await submitter.execute(other)).outputs, { o: 'other\n' })
    const first = await publish()
    assert.equal(await reader.cached(other), undefined, 'only writers fill the cache')
    assert.equal(await new CacheClient(b.file.http, { token }).get(`cas/${sha256('secret')}`), 404)

    await submitter.execute(action, set(proto.EXECUTE_REQUEST.skipCacheLookup, true))
    await untilMiss()
    assert.notDeepEqual(await publish(), first)

    const revoked = await mesh.desk(root).mesh('nodes', 'revoke', 'w1', '--since', '1h')
    assert.equal(revoked.code, 0, revoked.stderr)
    await untilMiss()
    await startWorker('w2')
    // The open requests rebuild the revoked action, which replaces its result at any time.
    const last = await publish(other)
    await root.stop()
    await a.stop()
    assert.deepEqual(await reader.cached(other), last)
  },
)
