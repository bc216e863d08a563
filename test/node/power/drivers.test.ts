/** Tests of the power drivers against real tools: ipmitool, Redfish over HTTPS, Wake-on-LAN and scripts. */
import assert from 'node:assert/strict'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { pino } from 'pino'
import { until } from '../../../scripts/cluster.ts'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { openDriver } from '../../../src/node/power/open-driver.ts'
import { PowerController } from '../../../src/node/power/power-controller.ts'
import { liveStatOf } from '../../../src/proc/process-stat.ts'
import { encryptSecrets } from '../../../src/wire/trust/secrets.ts'
import { lacks } from '../../support/needs.ts'
import { ManualClock } from '../manual-clock.ts'
import { ipmiSimulator, redfishService, testDomain } from './controllers.ts'

const PATH = '/usr/sbin:/usr/bin:/sbin:/bin'
const BMC = { user: 'admin', password: 'open-sesame' }

const driverDeps = (directory: string) => ({
  clock: systemClock(),
  signal: new AbortController().signal,
  path: `${directory}:${PATH}`,
  scripts: directory,
})

/** Starts a power controller with a fake root that sends it commands one by one. */
function beside(t: TestContext, clock: Clock = systemClock()) {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-power-'))
  t.after(() => rmSync(directory, { recursive: true, force: true }))
  const scripts = join(directory, 'power')
  mkdirSync(scripts)
  const tasks: object[] = []
  const ended = new Map<string, { isDone: boolean; isOn: boolean | null; note: string }>()
  /** IDs of the commands that reported their machine as broken. */
  const broken = new Set<string>()
  const said: string[] = []
  const controller = new PowerController({
    node: 'lab',
    clock,
    random: systemRandom(),
    path: `${directory}:${PATH}`,
    scripts,
    log: pino({ level: 'debug' }, { write: (line: string) => void said.push(line) }),
    ask: async (_path, body) => {
      const { key, ended: told } = JSON.parse(body)
      for (const { id, isBroken, ...outcome } of told) {
        ended.set(id, outcome)
        if (isBroken) broken.add(id)
      }
      const secret = [{ name: 'bmc', value: Buffer.from(`${BMC.password}\n`) }]
      const sealed = encryptSecrets(secret, key)
      const given = tasks.splice(0).map((task) => ({
        ...task,
        sealed,
      }))
      return { tasks: given, againMs: null }
    },
  })
  t.after(() => controller[Symbol.asyncDispose]())
  let count = 0
  const start = (power: string, action: string, more: object = {}): string => {
    const id = `p-${(count += 1)}`
    const machine = { name: 'ci-a', power, user: BMC.user }
    tasks.push({ id, action, isForced: false, isAgain: false, machine, ...more })
    controller.look()
    return id
  }
  const outcomeOf = (id: string) => until(`the end of ${id}`, async () => ended.get(id))
  const run = (...order: Parameters<typeof start>) => outcomeOf(start(...order))
  return { directory, scripts, run, start, outcomeOf, controller, said, broken }
}

/** Writes the script that the simulated BMC runs. The file `isOn` exists while the machine is on. */
function switchedMachine(directory: string) {
  const [machine, isOn] = [join(directory, 'machine'), join(directory, 'on')]
  writeFileSync(
    machine,
    `#!/bin/sh
case "$2 $3 $4" in
  "get power ") [ -e ${isOn} ] && echo power:1 || echo power:0 ;;
  "set power 1") touch ${isOn} ;;
  "set power 0" | "set shutdown 1") rm -f ${isOn} ;;
  "set boot "*) echo "$4" > ${isOn}.boot ;;
esac
`,
    { mode: 0o755 },
  )
  return { machine, isOn }
}

test(
  "power: the Redfish driver switches a machine and verifies the service's certificate @tools",
  { skip: lacks('openssl') },
  async (t) => {
    const { directory, run, said } = beside(t)
    const bmc = await redfishService(t, directory, BMC)
    assert.deepEqual(await run(bmc.power, 'status'), { isDone: true, isOn: true, note: 'on' })
    const done = { isDone: true, isOn: true, note: '' }
    assert.deepEqual(await run(bmc.power, 'on'), { ...done, note: 'it was on already' })
    assert.deepEqual(await run(bmc.power, 'off'), { ...done, isOn: false, note: 'shut down' })
    assert.deepEqual(await run(bmc.power, 'on'), done)
    assert.deepEqual(await run(bmc.power, 'off', { isForced: true }), { ...done, isOn: false })
    assert.deepEqual(bmc.resets, ['GracefulShutdown', 'On', 'ForceOff'])
    await openDriver(bmc.power, { ...BMC, outlet: undefined }, driverDeps(directory)).send(
      'network',
    )
    assert.equal(bmc.resets.at(-1), 'Once Pxe')
    // The certificate is self-signed: the driver reports its fingerprint and sends no request.
    const unknown = await run(`redfish:${bmc.origin}`, 'status')
    assert.equal(unknown.isDone, false)
    assert.match(unknown.note, /no trusted CA has signed the certificate/)
    const other = await run(`redfish:${bmc.origin}#${'0'.repeat(64)}`, 'status')
    assert.match(other.note, /showed another certificate/)
    const stranger = { machine: { name: 'ci-a', power: bmc.power, user: 'eve' } }
    assert.match((await run(bmc.power, 'off', stranger)).note, /refuses the user or the password/)
    assert.doesNotMatch(said.join(''), new RegExp(BMC.password))
  },
)

/** Waits for the retry delay to start, advances the clock past it, and returns its length. */
async function passPause(clock: ManualClock): Promise<number> {
  // The other timer is the five minutes that a command may take.
  const pauseMs = await until('a pause', async () =>
    clock.pendingMs().length > 1 ? Math.min(...clock.pendingMs()) : undefined,
  )
  clock.step(pauseMs)
  return pauseMs
}

test(
  'power: a request to a busy Redfish service is retried up to five times, honouring Retry-After @tools',
  { skip: lacks('openssl') },
  async (t) => {
    const clock = new ManualClock(Date.parse('2030-01-01T00:00:00Z'))
    const { directory, start, outcomeOf, broken } = beside(t, clock)
    const busy = ['Tue, 01 Jan 2030 00:00:30 GMT', '20', '86400']
    const bmc = await redfishService(t, directory, BMC, () => {
      const after = busy.shift()
      return after === undefined ? undefined : [503, { 'retry-after': after }]
    })
    const id = start(bmc.power, 'status')
    for (const expectedMs of [30_000, 20_000, 60_000])
      assert.equal(await passPause(clock), expectedMs)
    assert.deepEqual(await outcomeOf(id), { isDone: true, isOn: true, note: 'on' })

    busy.push(...Array.from({ length: 6 }, () => '1'))
    const other = start(bmc.power, 'status')
    for (let pauses = 0; pauses < 4; pauses += 1) await passPause(clock)
    assert.match((await outcomeOf(other)).note, /Systems answers 503: Service Unavailable$/)
    assert.deepEqual([busy.length, [...broken]], [1, [other]])
  },
)

test(
  'power: Redfish redirects are followed only within the same origin @tools',
  { skip: lacks('openssl') },
  async (t) => {
    const { directory } = beside(t)
    let to = (path: string): string | undefined => (path.endsWith('/') ? undefined : `${path}/`)
    const bmc = await redfishService(t, directory, BMC, (line) => {
      const location = to(line.split(' ')[1] ?? '')
      return location === undefined ? undefined : [308, { location }]
    })
    const driver = openDriver(bmc.power, { ...BMC, outlet: undefined }, driverDeps(directory))
    await driver.send('off')
    assert.deepEqual(bmc.resets, ['ForceOff'])
    to = (path) => path
    await assert.rejects(driver.isOn(), /redirects more than 5 times/)
    const asked: string[] = []
    const { origin } = await redfishService(t, directory, BMC, (line) => void asked.push(line))
    to = (path) => `${origin}${path}`
    await assert.rejects(driver.isOn(), { code: 'MESH0604', message: /refers to another origin/ })
    assert.deepEqual(asked, [])
  },
)

test(
  'power: ipmitool switches a machine without the password on its command line @tools',
  { skip: lacks('ipmi_sim', 'ipmitool') },
  async (t) => {
    const { directory, run } = beside(t)
    const { machine, isOn } = switchedMachine(directory)
    const calls = join(directory, 'calls')
    writeFileSync(
      join(directory, 'ipmitool'),
      `#!/bin/sh\necho "$*" >> ${calls}\nexec /usr/bin/ipmitool -C 3 "$@"\n`,
      { mode: 0o755 },
    )
    const { power } = await ipmiSimulator(t, directory, { ...BMC, machine })
    assert.deepEqual(await run(power, 'on'), { isDone: true, isOn: true, note: '' })
    assert(existsSync(isOn))
    assert.deepEqual(await run(power, 'off'), { isDone: true, isOn: false, note: 'shut down' })
    assert(!existsSync(isOn))
    assert.match(readFileSync(calls, 'utf8'), /chassis power soft$/m)
    await openDriver(power, { ...BMC, outlet: undefined }, driverDeps(directory)).send('network')
    assert.equal(readFileSync(`${isOn}.boot`, 'utf8'), 'pxe\n')
    assert.doesNotMatch(readFileSync(calls, 'utf8'), new RegExp(BMC.password))
  },
)

test(
  'power: virsh switches a domain of libvirt @tools',
  { skip: lacks('libvirtd', 'virsh') },
  async (t) => {
    const { directory, run } = beside(t)
    const uri = await testDomain(t, directory)
    writeFileSync(
      join(directory, 'virsh'),
      `#!/bin/sh\nshift 2\nexec /usr/bin/virsh --connect '${uri}' "$@"\n`,
      { mode: 0o755 },
    )
    const done = { isDone: true, isOn: true, note: '' }
    assert.deepEqual(await run('virsh:test', 'status'), { ...done, note: 'on' })
    assert.deepEqual(await run('virsh:test', 'off'), { ...done, isOn: false, note: 'shut down' })
    assert.deepEqual(await run('virsh:test', 'on'), done)
    assert.deepEqual(await run('virsh:test', 'off', { isForced: true }), { ...done, isOn: false })
  },
)

test(
  'power: a fence agent switches a machine, with the parameters that it is given @tools',
  { skip: lacks('fence_ipmilan', 'ipmi_sim', 'ipmitool') },
  async (t) => {
    const { directory, run } = beside(t)
    const { machine, isOn } = switchedMachine(directory)
    const { power } = await ipmiSimulator(t, directory, { ...BMC, machine })
    const address = `fence:ipmilan@${power.replace('ipmi:', '')}?lanplus=1&cipher=3`
    assert.deepEqual(await run(address, 'on'), { isDone: true, isOn: true, note: '' })
    assert(existsSync(isOn))
    assert.deepEqual(await run(address, 'off'), { isDone: true, isOn: false, note: '' })
    assert(!existsSync(isOn))
  },
)

test('power: the Wake-on-LAN packet repeats the MAC address sixteen times', async (t) => {
  const { run, broken } = beside(t)
  const card = createSocket('udp4').bind(0, '127.0.0.1')
  t.after(() => card.close())
  await once(card, 'listening')
  const heard = once(card, 'message')
  const power = `wol:52:54:00:12:34:56@127.0.0.1:${card.address().port}`
  assert.deepEqual(await run(power, 'on'), { isDone: true, isOn: null, note: '' })
  const [packet] = await heard
  assert.equal(packet.toString('hex'), 'ff'.repeat(6) + '525400123456'.repeat(16))
  assert.match((await run(power, 'off')).note, /can only be switched on/)
  assert.match((await run(power, 'status')).note, /nothing there tells/)
  assert.equal(broken.size, 0)
})

test("power: a script gets Beaker's environment variables, and the password is masked in its output", async (t) => {
  const { directory, scripts, run, broken } = beside(t)
  const said = join(directory, 'said')
  const line = '$power_mode $power_address $power_id $power_user $power_pass'
  const script = join(scripts, 'strip')
  writeFileSync(script, `#!/bin/sh\necho "${line}" > ${said}\n`, { mode: 0o755 })
  const machine = { name: 'ci-a', power: 'script:strip@10.0.0.9', user: 'admin', outlet: '4' }
  const off = { isDone: true, isOn: false, note: '' }
  assert.deepEqual(await run('', 'off', { machine }), off)
  assert.equal(readFileSync(said, 'utf8'), `off 10.0.0.9 4 admin ${BMC.password}\n`)
  // A node that crashed during the command cannot know the outcome, and does not repeat the command.
  rmSync(said)
  const again = await run('', 'off', { machine, isAgain: true })
  assert.match(again.note, /nobody knows whether "off" was done/)
  assert(!existsSync(said))
  assert.equal(broken.size, 1, 'somebody has to look at it')
  assert.match(
    (await run('script:none', 'off')).note,
    /^the node that switches the machine has no program \S+\/none$/,
  )
})

test('power: a hung script is killed with all its child processes', async (t) => {
  const clock = new ManualClock()
  const { directory, scripts, start, outcomeOf } = beside(t, clock)
  const pids = join(directory, 'pids')
  const hung = `#!/bin/sh\ntrap '' TERM\n(trap '' TERM; sh -c 'echo $$ >> ${pids}; sleep 1000') &\necho $$ >> ${pids}\nwhile :; do sleep 0.1; done\n`
  writeFileSync(join(scripts, 'hung'), hung, { mode: 0o755 })
  const id = start('script:hung', 'off')
  const running = await until('both processes', async () => {
    const found = existsSync(pids) ? readFileSync(pids, 'utf8').trim().split('\n') : []
    return found.length === 2 ? found : undefined
  })
  clock.step(300_000)
  clock.step(1_000)
  const { isDone, note } = await outcomeOf(id)
  assert.deepEqual([isDone, note], [false, 'nothing came of it within 5 min'])
  await until(
    'both to be gone',
    async () => running.every((pid) => liveStatOf(Number(pid)) === undefined) || undefined,
  )
})

test('power: a graceful shutdown waits for running commands and reports their outcome', async (t) => {
  const { scripts, directory, start, controller, outcomeOf } = beside(t)
  const go = join(directory, 'go')
  const script = `#!/bin/sh\ntouch ${go}.asked\nuntil [ -e ${go} ]; do sleep 0.05; done\n`
  writeFileSync(join(scripts, 'slow'), script, { mode: 0o755 })
  const id = start('script:slow', 'on')
  await until('the script', async () => existsSync(`${go}.asked`) || undefined)
  const finished = controller.finish()
  writeFileSync(go, '')
  await finished
  assert.equal((await outcomeOf(id)).isDone, true)
})
