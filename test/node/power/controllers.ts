/** Fake BMCs for tests: a Redfish service and the OpenIPMI simulator. */
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import type { OutgoingHttpHeaders } from 'node:http'
import { createServer, type Server } from 'node:https'
import { join } from 'node:path'
import type { TestContext } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { freePort } from '../../e2e/meshes.ts'

export interface Bmc {
  readonly power: string
  isOn: boolean
  /** The reset requests received so far. */
  readonly resets: string[]
}

/** Creates a key and a self-signed certificate. */
function certificate(directory: string) {
  const [key, cert] = [join(directory, 'key.pem'), join(directory, 'cert.pem')]
  execFileSync(
    'openssl',
    [
      ...['req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes'],
      ...['-subj', '/CN=bmc', '-days', '2', '-keyout', key, '-out', cert],
    ],
    { stdio: 'ignore' },
  )
  const der = execFileSync('openssl', ['x509', '-in', cert, '-outform', 'der'])
  return { key: readFileSync(key), cert: readFileSync(cert), pin: sha256(der) }
}

/** A chassis with one system, as in the mock-ups of DMTF: it takes a moment to change its state. */
export async function redfishService(
  t: TestContext,
  directory: string,
  { user, password }: { readonly user: string; readonly password: string },
  /** Overrides the response to a request, unless it returns undefined. */
  instead: (
    line: string,
  ) => readonly [status: number, headers: OutgoingHttpHeaders] | undefined = () => undefined,
): Promise<Bmc & { readonly origin: string }> {
  const { key, cert, pin } = certificate(directory)
  const path = '/redfish/v1/Systems/437XR1138R2'
  const reset = `${path}/Actions/ComputerSystem.Reset`
  const expected = `Basic ${Buffer.from(`${user}:${password}`).toString('base64')}`
  let looksLeft = 0
  const server: Server = createServer({ key, cert }, (request, response) => {
    const answer = (status: number, body?: object): void => {
      response.writeHead(status, { 'content-type': 'application/json' })
      response.end(body === undefined ? '' : JSON.stringify(body))
    }
    if (request.headers.authorization !== expected) return answer(401)
    const other = instead(`${request.method} ${request.url}`)
    if (other !== undefined) return void response.writeHead(...other).end()
    const url = request.url?.replace(/\/$/, '')
    if (url === '/redfish/v1/Systems')
      return answer(200, { Members: [{ '@odata.id': path }], 'Members@odata.count': 1 })
    if (url === path && request.method === 'GET') {
      looksLeft -= 1
      const state = bmc.isOn === looksLeft <= 0 ? 'On' : 'Off'
      return answer(200, {
        '@odata.type': '#ComputerSystem.v1_20_0.ComputerSystem',
        PowerState: state,
        Actions: {
          '#ComputerSystem.Reset': {
            target: reset,
            'ResetType@Redfish.AllowableValues': ['On', 'ForceOff', 'GracefulShutdown', 'Nmi'],
          },
        },
      })
    }
    const isBoot = url === path && request.method === 'PATCH'
    if (!isBoot && (url !== reset || request.method !== 'POST')) return answer(404)
    let body = ''
    request.setEncoding('utf8').on('data', (text: string) => (body += text))
    request.on('end', () => {
      const { ResetType: type, Boot: boot } = JSON.parse(body)
      if (isBoot) {
        bmc.resets.push(`${boot.BootSourceOverrideEnabled} ${boot.BootSourceOverrideTarget}`)
        return answer(204)
      }
      bmc.resets.push(type)
      if (type !== 'Nmi') {
        bmc.isOn = type === 'On'
        looksLeft = 2
      }
      answer(204)
    })
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => server.close().closeAllConnections())
  const address = server.address()
  const origin = `https://127.0.0.1:${typeof address === 'object' ? address?.port : ''}`
  const bmc = { power: `redfish:${origin}#${pin}`, isOn: true, resets: new Array<string>(), origin }
  return bmc
}

/**
 * `ipmi_sim` of OpenIPMI. It asks the program `machine` with `machine get power`, which prints `power:0` or `power:1`, and
 * switches with `machine set power 1`.
 */
export async function ipmiSimulator(
  t: TestContext,
  directory: string,
  {
    user,
    password,
    machine,
  }: { readonly user: string; readonly password: string; readonly machine: string },
): Promise<{ readonly power: string }> {
  const port = await freePort()
  const state = join(directory, 'state')
  mkdirSync(state)
  writeFileSync(
    join(directory, 'lan.conf'),
    `name "bmc"
set_working_mc 0x20
startlan 1
  addr 127.0.0.1 ${port}
  priv_limit admin
  allowed_auths_admin none md2 md5 straight
  guid a123456789abcdefa123456789abcdef
endlan
chassis_control "${machine} machine"
user 2 true "${user}" "${password}" admin 10 none md2 md5 straight
`,
  )
  writeFileSync(
    join(directory, 'bmc.emu'),
    'mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02 persist_sdr\nmc_enable 0x20\n',
  )
  const simulator = spawn(
    'ipmi_sim',
    ['-c', join(directory, 'lan.conf'), '-f', join(directory, 'bmc.emu'), '-s', state, '-n'],
    { stdio: ['pipe', 'ignore', 'ignore'] },
  )
  t.after(() => simulator.kill('SIGKILL'))
  await once(simulator, 'spawn')
  return { power: `ipmi:127.0.0.1:${port}` }
}

/** Starts an isolated libvirtd with a running domain named `test`, and returns its connection URI. */
export async function testDomain(t: TestContext, directory: string): Promise<string> {
  const home = join(directory, 'libvirt')
  mkdirSync(home)
  const config = join(home, 'libvirtd.conf')
  writeFileSync(config, `unix_sock_dir = "${home}"\nauth_unix_rw = "none"\n`)
  const hidden = ['/etc/libvirt', '/var/lib/libvirt', '/run'].map(
    (path) => `mkdir -p ${path} && mount -t tmpfs tmpfs ${path}`,
  )
  const daemon = spawn(
    'unshare',
    ['--mount', 'sh', '-c', `${hidden.join(' && ')} && exec libvirtd -f ${config} -p ${home}/pid`],
    // Without the drivers for real domains, one of which needs a user that Debian makes with another package.
    { stdio: 'ignore', env: { ...process.env, LIBVIRT_DRIVER_DIR: join(home, 'none') } },
  )
  t.after(() => daemon.kill('SIGKILL'))
  const socket = join(home, 'libvirt-sock')
  await until('libvirtd', async () => existsSync(socket) || undefined)
  const uri = `test+unix:///default?socket=${socket}`
  // The domain exists only while a client is connected.
  const guest = spawn('virsh', ['--connect', uri], { stdio: ['pipe', 'pipe', 'ignore'] })
  t.after(() => guest.kill('SIGKILL'))
  guest.stdin.write('uri\n')
  await once(guest.stdout, 'data')
  return uri
}
