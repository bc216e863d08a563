/** A real Bazel with many outputs, a test that times out, and a lost worker. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { globSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { BuildTargets, TargetDetail } from '../../src/wire/jobs/build-events.ts'
import { order, send } from '../e2e/caches/cache-client.ts'
import { openMesh, until, type Daemon } from '../e2e/meshes.ts'
import { NEWER_BAZEL, lacks } from '../support/needs.ts'
import { OfflineBazel } from './offline-bazel.ts'

const RULES = `
def _many(ctx):
    made = [ctx.actions.declare_file("many/%d" % at) for at in range(10000)]
    ctx.actions.run_shell(
        outputs = made,
        command = "cd %s; for n in $(seq 0 9999); do echo $# > $n; done" % made[0].dirname,
        arguments = ["x" * 150] * 8000,
    )
    return [DefaultInfo(files = depset([made[-1]]))]

many = rule(_many)

def _use(ctx):
    out = ctx.actions.declare_file(ctx.label.name + ".txt")
    ctx.actions.run_shell(inputs = ctx.files.src, outputs = [out], command = "cat %s | wc -c > %s" % (ctx.files.src[0].path, out.path))
    return [DefaultInfo(files = depset([out]))]

use = rule(_use, attrs = {"src": attr.label()})
lint = aspect(lambda target, ctx: [])
`
const BUILD = `
load(":defs.bzl", "script_test", "step")
load(":rules.bzl", "many", "use")
many(name = "outputs")
step(name = "zero", script = "head -c 5000000 /dev/zero > $1")
step(name = "random", script = "head -c 5000000 /dev/urandom > $1")
[use(name = "use_" + name, src = name) for name in ["zero", "random"]]
script_test(name = "sharded", shard_count = 2, script = "touch $TEST_SHARD_STATUS_FILE")
script_test(name = "late", timeout = "short", script = """
trap 'sleep 1; echo "<testsuite/>" > $XML_OUTPUT_FILE; exit 1' TERM
sleep 100 & wait""")
`

test('Bazel: large actions and faults', { skip: lacks('a newer Bazel') }, async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const start = (name: string, role: string): Promise<Daemon> =>
    mesh.start({ name, role, parents: [root], isProcess: true })
  const [dev, worker] = await Promise.all([start('dev', 'client'), start('first', 'worker')])
  await using bazel = new OfflineBazel(join(mesh.directory, 'bazel'), NEWER_BAZEL)
  const { host } = new URL(dev.file.http ?? '')
  const manual = ['bazel', 'build-events'].flatMap(
    (page) =>
      readFileSync(join(import.meta.dirname, `../../docs/${page}.md`), 'utf8').match(
        /^build .*/gm,
      ) ?? [],
  )
  bazel.write('.bazelrc', manual.join('\n').replaceAll('127.0.0.1:7420', host))
  bazel.write('rules.bzl', RULES)
  bazel.write('BUILD', BUILD)
  const run = async (exit: number, ...args: string[]): Promise<string> => {
    const started = bazel.start(args)
    assert.equal(await started.exit, exit, started.output())
    return started.output()
  }
  const read = (path: string): string =>
    readFileSync(join(mesh.directory, 'bazel/work', path), 'utf8')

  await t.test('10,000 outputs and 8,000 long arguments', async () => {
    await run(0, 'build', '//:outputs')
    assert.equal(read('bazel-bin/many/9999'), '8000\n')
  })
  const id = randomUUID()
  await t.test('a test that times out writes its report', async () => {
    const flags = [
      '--test_timeout=5,300,300,300',
      '--aspects=//:rules.bzl%lint',
      '--execution_log_compact_file=exec.log',
    ]
    assert.match(
      await run(3, 'test', '//:late', '//:sharded', `--invocation_id=${id}`, ...flags),
      /TIMEOUT: \/\/:late/,
    )
    assert.equal(read('bazel-testlogs/late/test.xml'), '<testsuite/>\n')
  })
  await t.test('the page has shards, aspects, configurations and the logs of Bazel', async () => {
    const attemptsOf = async (label: string) =>
      TargetDetail.parse(await order(dev, `requests/${id}/target?label=${label}`)).attempts
    const { files } = await until('the last event', async () => (await attemptsOf('bazel'))[0])
    assert.match(
      files
        .map(({ name }) => name)
        .toSorted()
        .join(),
      /^command\.profile\.gz,exec/,
    )
    for (const { blob } of files) {
      const url = `http://mesh/api/requests/${id}/file?label=bazel&digest=${blob?.digest}`
      assert.equal((await send(url, { socketPath: dev.file.socket })).body.length, blob?.size)
    }
    assert.deepEqual((await attemptsOf('//:sharded')).map(({ name }) => name).toSorted(), [
      'shard 1, attempt 1',
      'shard 2, attempt 1',
    ])
    const { targets, tests } = BuildTargets.parse(
      await order(dev, `requests/${id}/targets?filter=late`),
    )
    assert.deepEqual(
      new Set(targets.rows.map(({ aspect }) => aspect)),
      new Set([undefined, '//:rules.bzl%lint']),
    )
    for (const row of [...targets.rows, ...tests.rows])
      assert.match(row.configuration ?? '', /^\w+-fastbuild \(\w{7}\)$/)
  })
  await t.test('outputs stay on their worker, which is then lost', async () => {
    await run(0, 'build', '--remote_download_minimal', '//:zero', '//:random')
    const countAt = ({ directory }: Daemon): number =>
      globSync(`${directory}/*/blob/*/*`).filter((path) => statSync(path).size === 5_000_000).length
    assert.deepEqual([countAt(worker), countAt(dev)], [2, 0])
    await worker.kill()
    await start('second', 'worker')
    await run(0, 'build', '//:use_zero')
    await run(0, 'build', '//:use_random', '--experimental_remote_cache_eviction_retries=5')
    for (const name of ['zero', 'random'])
      assert.equal(read(`bazel-bin/use_${name}.txt`), '5000000\n')
  })
})
