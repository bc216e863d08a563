/** What builders of Nix and Guix can do to the worker. test/e2e/nix/daemons.test.ts compares their view with the daemons'. @tools */
import assert from 'node:assert/strict'
import { existsSync, mkdirSync, readFileSync, statSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import type { NixStoreDirectory } from '../../../src/nix/encoding/store-path.ts'
import type { BuildSpec } from '../../../src/worker/executor/executor.ts'
import { binShMountsFor } from '../../../src/worker/sandbox/nix-bin-sh.ts'
import { until } from '../../../scripts/cluster.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { lacks } from '../../support/needs.ts'
import { Builds } from '../builds.ts'

const skip = lacksSandbox() || lacks('/bin/busybox')

function nixBuild(directory: NixStoreDirectory, script: string): Partial<BuildSpec> {
  const path = `${directory}/busybox`
  return {
    isolation: 'image',
    image: { layers: [] },
    store: { directory, files: {} },
    cwd: '/build',
    argv: [path, 'sh', '-euc', script],
    env: { bb: path },
    inputs: [{ path, source: { kind: 'file', hostPath: '/bin/busybox' } }],
  }
}

test(
  "a Guix builder's setuid files are private to the node, and lose the bit as outputs",
  { skip },
  async () => {
    await using builds = await Builds.open()
    const script = `for file in a /tmp/a /gnu/store/a; do echo > $file; $bb chmod 6777 $file; done
    $bb chmod 777 . /tmp /gnu/store; $bb cat /proc/mounts > mounts; echo > ready; $bb sleep 60`
    const { build, directory } = await builds.start('', nixBuild('/gnu/store', script))
    await until('the files', async () => existsSync(join(directory, 'work/ready')) || undefined)
    assert.equal(statSync(join(directory, 'out/a')).mode & 0o7777, 0o6777)
    const { mode, uid } = statSync(directory)
    assert.deepEqual([mode & 0o777, uid], [0o700, process.geteuid?.()])
    for (const line of readFileSync(join(directory, 'work/mounts'), 'utf8').trim().split('\n'))
      assert.match(line, /nosuid/)
    build.cancel()
    await build.outcome
    assert.equal(statSync(join(directory, 'out/a')).mode & 0o7000, 0)
  },
)

test("a Nix builder's terminal loses and changes no byte", { skip }, async () => {
  await using builds = await Builds.open()
  const script = `[ -t 1 ]; $bb seq 100000; echo error >&2; $bb sleep 60 & printf last > /dev/stderr`
  const lines = Array.from({ length: 100_000 }, (_, at) => `${at + 1}\n`).join('')
  assert.equal(await builds.output('', nixBuild('/nix/store', script)), `${lines}error\nlast`)
})

test('/bin/sh follows the links of a builder only to other inputs', () => {
  using place = temporaryDirectory()
  mkdirSync(join(place.path, 'bin'))
  const links = { sh: '../../busybox', bash: '/bin/busybox', dash: 'dash' }
  for (const [name, target] of Object.entries(links))
    symlinkSync(target, join(place.path, 'bin', name))
  const inputs = [
    { path: '/nix/store/shells', source: { kind: 'dir', hostPath: place.path } },
    { path: '/nix/store/busybox', source: { kind: 'file', hostPath: '/the/input' } },
  ] as const
  const mountsOf = (name: string) =>
    binShMountsFor({ argv: [`/nix/store/shells/bin/${name}`], inputs })
  assert.deepEqual(mountsOf('sh'), [{ kind: 'file', from: '/the/input', at: '/bin/sh' }])
  for (const name of ['bash', 'dash']) assert.deepEqual(mountsOf(name), mountsOf('no-shell'))
})
