/**
 * A Debian image with gcc reaches four new workers on a LAN of 1 Gbit/s, two of them behind NAT, and each builds in it. One
 * is killed midway and started again. Needs root.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { WITHOUT_COMPILER } from '../support/without-compiler.ts'
import { openLan } from '../../scripts/lan.ts'
import { Status } from '../../src/wire/api/api.ts'
import { releasedPrograms } from '../compat/released.ts'
import { openMesh, until } from '../e2e/meshes.ts'
import { GUEST_TOOLS, lacks } from '../support/needs.ts'
import { PROGRAMS } from '../support/programs.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'

const WORKERS = ['open1', 'open2', 'nat1', 'nat2']
const HOSTS = ['root', 'store', ...WORKERS]
const MB = 1e6
const GRAPH = `mesh = 1\n${WORKERS.map(
  (name) => `[derivation.${name}]
builder = "/bin/sh"
args = ["-ec", '''echo 'int main(void) { return __builtin_puts("${name}") < 0; }' | gcc -x c - -o a; ./a > $out''']
needs.image = "debian"
needs.features = ["${name}"]
`,
).join('')}`

for (const released of [undefined, 'open2', 'nat2'])
  test(
    `transfers: an image reaches four workers${released === undefined ? '' : `, with the last release on ${released}`}`,
    { skip: lacks('ip', 'nft', 'a userland for guests') },
    async (t) => {
      using lan = openLan({ hosts: HOSTS.length, mbitPerS: 1000 })
      await using mesh = await openMesh(t)
      const root = await startRoot(mesh, { name: 'root', role: 'root', within: lan.at(0) })
      const start = async (name: string, role: string) =>
        await joinHost(mesh, root, {
          name,
          role,
          programs: name === released ? await releasedPrograms() : PROGRAMS,
          within: [...lan.at(HOSTS.indexOf(name)), ...(role === 'worker' ? WITHOUT_COMPILER : [])],
          args: role === 'worker' ? ['--feature', name] : [],
        })
      for (const name of ['nat1', 'nat2']) lan.hide(HOSTS.indexOf(name))
      const desk = mesh.desk(await start('store', 'store,client'))
      const put = await desk.mesh('image', 'put', 'debian', GUEST_TOOLS)
      assert.equal(put.code, 0, put.stderr)
      const [, , doomed] = await Promise.all(WORKERS.map((name) => start(name, 'worker')))
      assert(doomed !== undefined)
      for (const name of WORKERS) await desk.untilReady(name)

      desk.write('graph.mesh.toml', GRAPH)
      const startMs = performance.now()
      const submitting = desk.mesh('submit', 'graph.mesh.toml')
      const atDoomed = mesh.desk(doomed)
      await until(
        'a part of the image to arrive',
        async () =>
          ((await atDoomed.ask(Status, '/api/status'))?.store.bytes ?? 0) > 30 * MB || undefined,
      )
      await doomed.kill()
      await start(doomed.name, 'worker')
      const { code, stderr } = await submitting
      assert.equal(code, 0, stderr)
      for (const name of WORKERS) assert.equal(desk.read(`result/${name}`), `${name}\n`)
      const sent = HOSTS.map((name, host) => `${name} ${Math.round(lan.sentBytes(host) / MB)}`)
      t.diagnostic(`${Math.round(performance.now() - startMs)} ms; MB sent: ${sent.join(', ')}`)
      assert(lan.sentBytes(0) < 5 * MB, 'no input passes through the root')
    },
  )
