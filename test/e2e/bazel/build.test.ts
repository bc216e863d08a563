/** An unmodified Bazel that builds on the mesh. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { lacks, NEWER_BAZEL } from '../../support/needs.ts'
import { RequestView } from '../../../src/wire/api/api.ts'
import { ownClient } from '../../node/nodes-here.ts'
import { openMesh, until } from '../meshes.ts'
import { Bazel, executorAt } from './bazel.ts'

/** `INFO: 6 processes: 1 internal, 5 remote.` */
const processesIn = (text: string): string => /processes?: (.*)\./.exec(text)?.[1] ?? text

const buildsWith =
  (program: string) =>
  async (t: TestContext): Promise<void> => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const [dev, other] = await Promise.all([
      mesh.start({ name: 'dev', role: 'client', parents: [root] }),
      mesh.start({ name: 'other', role: 'client', parents: [root] }),
      mesh.start({ name: 'worker', role: 'worker', parents: [root] }),
    ])
    await mesh.desk(dev).untilReady('worker')
    await using bazel = new Bazel(`${mesh.directory}/ann/code`, dev, program)
    const made = (path: string): string =>
      readFileSync(join(bazel.directory, 'bazel-bin/app', path), 'utf8')

    // The empty blob must work although it was never uploaded or produced.
    const first = await bazel.build('//app:counted')
    assert.equal(first.code, 0, first.text)
    assert.equal(made('counted.txt'), '0\n')

    const built = await bazel.build('//app:second', '//app:listed', '//app:longer')
    assert.equal(built.code, 0, built.text)
    assert.match(built.text, /^told$/m)
    assert.equal(processesIn(built.text), '1 internal, 6 remote')
    assert.equal(made('second.txt'), 'world\nworld\n')
    assert.equal(made('deep/er.txt'), 'name.txt\n')
    // Bazel sends a file where a directory has a link to one.
    assert.equal(made('listed.txt'), `./a\n./link\n./sub/b\n./${bazel.oddName}\nb\n`)
    assert.equal(made(`listed.d/${bazel.oddName}`), 'c\n')
    // Outputs that link to inputs have the inputs' contents.
    assert.equal(made('listed.moved'), made('listed.txt'))
    assert.equal(made('listed.copied/sub/b'), 'b\n')

    // An action can write to its copy of a read-only input.
    assert.equal(made('longer.txt'), 'world\nmore\n')

    // Each invocation is one request, which closes when Bazel has disconnected.
    const api = await ownClient(t, { ready: dev.file })
    const requests = await until('the requests to close', async () => {
      const all = await api.json(RequestView.array(), '/api/requests')
      return all.every(({ state }) => state === 'done') ? all : undefined
    })
    assert.deepEqual(
      requests.map(({ counts }) => counts.built),
      [6, 1],
    )

    const umlauts = await bazel.build('//app:umlauts')
    if (bazel.isAsciiOnly) assert.match(umlauts.text, /text that is not ASCII.*upgrade Bazel/)
    else assert.equal(made('länger.txt'), 'größer\n')
    assert.equal(umlauts.code === 0, !bazel.isAsciiOnly, umlauts.text)

    const failed = await bazel.build('//app:wrong')
    assert.equal(failed.code, 1, failed.text)
    assert.match(failed.text, /\(Exit 3\).*\nwent wrong$/m)
    const refused = await bazel.build('//app:odd')
    assert.match(refused.text, /"cheese" is not known; known are OSFamily/)

    await bazel.clean()
    const again = await bazel.build('//app:second', '//app:listed')
    assert.equal(processesIn(again.text), '5 remote cache hit, 1 internal')

    // Another machine, whose node has none of the files.
    await bazel.clean()
    const taken = await bazel.build('//app:second', '//app:listed', executorAt(other))
    assert.equal(processesIn(taken.text), '5 remote cache hit, 1 internal')

    // A miss is compared with the last run, whose inputs are on other nodes.
    const missesAt = async (node: typeof dev, text: string, ...flags: string[]) => {
      bazel.write('app/name.txt', text)
      const id = randomUUID()
      const ran = await bazel.build(
        '//app:first',
        executorAt(node),
        `--invocation_id=${id}`,
        ...flags,
      )
      assert.equal(ran.code, 0, ran.text)
      return until('the root to hear of the action', async () => {
        const { stdout } = await mesh.desk(node).mesh('why', '--missed', id)
        return stdout.startsWith('app_first.Genrule') || stdout.startsWith('action')
          ? stdout.trimEnd().split('\n  ').slice(1)
          : undefined
      })
    }
    assert.deepEqual(await missesAt(other, 'moon\n', '--action_env=MY_TOKEN=hidden'), [
      'variable added: MY_TOKEN=<redacted>',
      'input changed: app/name.txt',
    ])
    const [latest] = JSON.parse((await mesh.desk(other).mesh('requests', '--json')).stdout)
    const report = await mesh.desk(other).mesh('report', latest.id, '--out', '-')
    assert(report.stdout.includes('input changed: app/name.txt'), report.stderr)

    // Other users on this machine need a token.
    const { port } = new URL(dev.file.http ?? '')
    const script = `const s = require('http2').connect('http://127.0.0.1:${port}').request({ ':method': 'POST',
    ':path': '/build.bazel.remote.execution.v2.Capabilities/GetCapabilities', 'content-type': 'application/grpc' })
    s.on('response', (h) => { console.log(h['grpc-status']); process.exit() }); s.end(Buffer.alloc(5))`
    const stranger = spawnSync(
      'setpriv',
      ['--reuid=65534', '--clear-groups', process.execPath, '-e', script],
      { encoding: 'utf8', env: {} },
    )
    assert.equal(stranger.stdout.trim(), '16', stranger.stderr)
  }

test(
  'bazel: builds on the mesh and gets cache hits from other machines',
  { skip: lacks('bazel') },
  buildsWith('bazel'),
)

test(
  'bazel: a newer Bazel also builds on the mesh and gets cache hits',
  { skip: lacks('a newer Bazel') },
  buildsWith(NEWER_BAZEL),
)
