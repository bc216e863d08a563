/** Hosts on one network that are set up only by the README's command and the lines that mesh prints. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'
import { NodeView, Status } from '../../src/wire/api/api.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { lacks } from '../support/needs.ts'
import { lanFor } from '../support/netns.ts'
import { MESH_NODE } from '../support/programs.ts'
import { openMesh, until, type Desk } from './meshes.ts'
import { printed } from './roots/several-roots.ts'

const OPTIONS = { skip: lacks('ip', 'nft', 'curl') }
const MB = 1e6
const [ROOT, ONE, TWO, LAPTOP, STRANGER] = [0, 1, 2, 3, 4]

/** Returns the TCP ports at which a host listens beyond loopback. */
async function openPorts(within: readonly string[]): Promise<number[]> {
  const { stdout } = await run('env', [...within, 'ss', '-ltnH'])
  const ports = stdout.matchAll(/^LISTEN +\d+ +\d+ +(?!127\.)\S+:(\d+) /gm)
  return [...new Set(ports.map(([, port]) => Number(port)))].toSorted((a, b) => a - b)
}

const graphFor = (salt: string): string => `mesh = 1
[derivation.sum]
builder = "/bin/sh"
args = ["-c", 'sha256sum < $big > $out # ${salt}']
inputs.big = { path = "./big" }
`

async function build(desk: Desk, input: Buffer, salt = ''): Promise<void> {
  desk.write('big', input)
  await printed(desk, 'submit', desk.write('graph.mesh.toml', graphFor(salt)))
  assert.equal(desk.read('result/sum'), `${sha256(input)}  -\n`)
}

const statusOf = async (desk: Desk): Promise<Status> =>
  (await desk.ask(Status, '/api/status')) ?? assert.fail('no status')

test(
  'printed lines: build machines are peers, a laptop opens no port, and the root sends no input',
  OPTIONS,
  async (t) => {
    const lan = lanFor(t, { hosts: 5 })
    if (lan === undefined) return
    await using mesh = await openMesh(t)
    const root = await startRoot(mesh, { name: 'root', within: lan.at(ROOT), cpus: 1 })
    const [laptop, one] = await Promise.all([
      joinHost(mesh, root, { name: 'laptop', role: 'client', within: lan.at(LAPTOP) }),
      joinHost(mesh, root, { name: 'one', within: lan.at(ONE), cpus: 1 }),
      joinHost(mesh, root, { name: 'two', within: lan.at(TWO), cpus: 1 }),
    ])
    const [atRoot, desk] = [mesh.desk(root), mesh.desk(laptop)]
    await desk.untilReady('one', 'two')
    assert.deepEqual(await openPorts(lan.at(ONE)), [7420, 7421])
    assert.deepEqual(await openPorts(lan.at(LAPTOP)), [])
    assert.deepEqual((await statusOf(desk)).roles, ['client'])

    // A store node gets a copy of the input before the first worker asks for it. The root is one too.
    const input = randomBytes(50 * MB)
    for (const name of ['root', 'one', 'two']) await printed(atRoot, 'drain', name)
    const building = build(desk, input)
    await desk.untilRequest('detachable', ({ detachable }) => detachable)
    await printed(atRoot, 'undrain', 'one')
    await building
    await printed(atRoot, 'put', `${desk.directory}/big`)
    await printed(atRoot, 'drain', 'one')
    await printed(atRoot, 'undrain', 'two')
    await build(desk, input, 'again')
    assert(lan.sentBytes(ROOT) < MB, `the root sent ${lan.sentBytes(ROOT)} bytes`)
    assert.deepEqual((await statusOf(desk)).notices, [])

    const cid = (await printed(mesh.desk(one), 'put', `${desk.directory}/graph.mesh.toml`)).trim()
    const codeOf = async (scheme: string, path: string, ...more: string[]): Promise<string> => {
      const url = `${scheme}://${lan.address(ONE)}:7420${path}`
      const curl = [
        'curl',
        '-sk',
        '--noproxy',
        '*',
        '-o',
        '/dev/null',
        '-w',
        '%{http_code}',
        ...more,
        url,
      ]
      return (await run('env', [...lan.at(STRANGER), ...curl])).stdout
    }
    for (const path of [
      '/metrics',
      '/install/x86_64',
      '/api/status',
      `/cas/${cid}`,
      '/nix/nix-cache-info',
    ])
      for (const scheme of ['http', 'https'])
        assert.match(await codeOf(scheme, path), /^(?:401|403|421)$/, `${scheme} ${path}`)
    const token = (await printed(atRoot, 'token', 'pass')).trim()
    assert.equal(await codeOf('https', '/metrics', '--oauth2-bearer', token), '200')

    const { stdout: settings } = await run(MESH_NODE, ['config', 'check', '--data', one.directory])
    assert.match(settings, /^listen = ":7420" +# the mesh that it has joined$/m)
    await one.kill()
    await joinHost(mesh, root, { name: 'one', within: lan.at(ONE), cpus: 1 })
    assert.deepEqual(await openPorts(lan.at(ONE)), [7420, 7421])

    await laptop.kill()
    await until('the laptop to be offline', async () =>
      (await atRoot.ask(NodeView.array(), '/api/nodes'))?.find(
        ({ name, state }) => name === 'laptop' && state === 'lost',
      ),
    )
    await until(
      'no problem to be left',
      async () => (await statusOf(atRoot)).problems.length === 0 || undefined,
    )
  },
)

test('printed lines: the status names closed ports and firewalls', OPTIONS, async (t) => {
  const lan = lanFor(t, { hosts: 4 })
  if (lan === undefined) return
  await using mesh = await openMesh(t)
  const root = await startRoot(mesh, { name: 'hub', role: 'root,store', within: lan.at(ROOT) })
  const worker = { name: 'one', within: lan.at(ONE), cpus: 1 }
  const [laptop, closed] = await Promise.all([
    joinHost(mesh, root, { name: 'laptop', role: 'client', within: lan.at(LAPTOP) }),
    joinHost(mesh, root, { ...worker, args: ['--listen', 'none'] }),
  ])
  assert.deepEqual(await openPorts(lan.at(ONE)), [])
  const desk = mesh.desk(laptop)
  await build(desk, randomBytes(MB))
  const shown = await printed(desk, 'status')
  const [, flags = ''] =
    /^! other machines cannot dial one, so inputs and outputs cross the root "hub": .* flags (.+) there$/m.exec(
      shown,
    ) ?? assert.fail(shown)

  await closed.kill()
  lan.hide(ONE)
  await mesh
    .desk(await joinHost(mesh, root, { ...worker, args: flags.split(' ') }))
    .untilReady('hub')
  // Any transfer may find the firewall, so its notice can follow without a gap.
  await until(
    'the notice of the closed ports to end',
    async () =>
      (await statusOf(desk)).notices?.every((one) => !one.includes('cannot dial')) || undefined,
  )
  await build(desk, randomBytes(MB))
  assert.match(
    await until('the report of the blocked route', async () => (await statusOf(desk)).notices?.[0]),
    /^laptop and one could not connect .+ ago, so inputs and outputs cross the root "hub": open the firewall or NAT in front of one \(10\.232\.0\.2, TCP 7421 and 7420\)$/,
  )
  lan.unhide(ONE)
  await until('a build to find the open route', async () => {
    await build(desk, randomBytes(100_000))
    return (await statusOf(desk)).notices?.length === 0 || undefined
  })
})
