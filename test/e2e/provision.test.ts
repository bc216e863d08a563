/** Tests that an empty machine boots from the network, joins, builds, boots another target once, and powers off. */
import assert from 'node:assert/strict'
import { spawn, spawnSync } from 'node:child_process'
import { copyFileSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { stripVTControlCharacters } from 'node:util'
import { lastLines } from '../../scripts/cluster.ts'
import { BOOT, lacks } from '../support/needs.ts'
import { starFor } from '../support/netns.ts'
import { openMesh, until } from './meshes.ts'

const MAC = '52:54:00:12:34:56'
const ADDRESS = '10.9.0.1'
/** The UEFI firmware's code and variable store. */
const FIRMWARE = ['/usr/share/OVMF/OVMF_CODE_4M.fd', '/usr/share/OVMF/OVMF_VARS_4M.fd'] as const

/**
 * Sends an empty IPv6 router advertisement every half second. Without one, iPXE waits until it times out. Written in
 * Perl because Node has no raw sockets.
 */
const ROUTER = `use Socket qw(:all);
my $icmp = 58; my $advertisement = 134;
socket(my $socket, AF_INET6, SOCK_RAW, $icmp) or die $!;
setsockopt($socket, 41, 18, pack('i', 255)) or die $!;
my ($network) = grep { /tap0:/ } \`ip -o link\`;
my $everybody = pack('S n N a16 L', AF_INET6, 0, 0, inet_pton(AF_INET6, 'ff02::1'), int($network));
while (getppid() == $ARGV[0]) {
  send($socket, pack('C C n C C n N N', $advertisement, 0, 0, 64, 0, 0, 0, 0), 0, $everybody);
  select(undef, undef, undef, 0.5);
}`

const skip =
  lacks(
    'a boot userland',
    'qemu-system-x86_64',
    FIRMWARE[0],
    '/usr/lib/ipxe/ipxe.efi',
    'ip',
    'perl',
  ) ||
  (!existsSync('/dev/net/tun') && 'needs /dev/net/tun')

/** The longest step, unpacking and starting mesh, takes half a minute on an emulated CPU. */
const SILENT_S_MAX = 300

const textOf = (path: string): string => (existsSync(path) ? readFileSync(path, 'latin1') : '')

const endOf = (path: string): string =>
  `${path}:\n${existsSync(path) ? stripVTControlCharacters(lastLines(path)) : ''}`

/**
 * Waits for a step as long as the console shows progress, because the VM's speed depends on the load from other tests.
 * Fails with the last lines of the console and of the root's log.
 */
async function whileAlive<T>(step: Promise<T>, console_: string, log: string): Promise<T> {
  let [heard, silentS] = ['', 0]
  const ended = step.then(() => true)
  while (!(await Promise.race([ended, delay(1_000, false)]))) {
    const said = textOf(console_)
    silentS = said === heard ? silentS + 1 : 0
    heard = said
    if (silentS > SILENT_S_MAX)
      assert.fail(`the machine is silent\n${endOf(console_)}\n${endOf(log)}`)
  }
  return step
}

test('provision: a bare machine becomes a worker', { skip }, async (t) => {
  const star = starFor(t, 0)
  if (star === undefined) return
  await using mesh = await openMesh(t)
  const here = mesh.directory
  const atHub = (...line: readonly string[]): void => {
    const [program = '', ...args] = [...star.atHub, ...line]
    const { status, stderr } = spawnSync(program, args, { encoding: 'utf8' })
    assert.equal(status, 0, stderr)
  }
  atHub('ip', 'tuntap', 'add', 'tap0', 'mode', 'tap')
  atHub('ip', 'address', 'add', `${ADDRESS}/24`, 'dev', 'tap0')
  atHub('ip', 'link', 'set', 'tap0', 'up')
  // As on a real network, a separate DHCP server assigns addresses.
  const dhcp = `start 10.9.0.50\nend 10.9.0.60\ninterface tap0\nlease_file ${here}/leases\npidfile ${here}/dhcp.pid\noption subnet 255.255.255.0\n`
  writeFileSync(join(here, 'leases'), '')
  writeFileSync(join(here, 'dhcp.conf'), dhcp)
  const serve = (...line: readonly string[]): void => {
    const [program = '', ...args] = [...star.atHub, ...line]
    const server = spawn(program, args, { stdio: 'ignore' })
    t.after(() => server.kill('SIGKILL'))
  }
  // No other host is here, so shorten the two-second ARP check, during which the emulated CPU busy-waits.
  serve('busybox', 'udhcpd', '-f', '-a', '1', join(here, 'dhcp.conf'))
  serve('perl', '-e', ROUTER, String(process.pid))

  const root = await mesh.start({
    name: 'root',
    role: 'root,store',
    within: star.atHub,
    listen: `/ip4/${ADDRESS}/tcp/0`,
    args: ['--http', `${ADDRESS}:0`, '--boot', ADDRESS],
  })
  // The VM, which a script powers on and off.
  const [pidFile, console_] = [join(here, 'machine.pid'), join(here, 'console')]
  const stop = `[ ! -e ${pidFile} ] || kill -9 $(cat ${pidFile}); rm -f ${pidFile}`
  // Kill the VM before the directory with its pid file is deleted.
  using _ = { [Symbol.dispose]: () => void spawnSync('sh', ['-c', stop]) }
  const power = join(root.directory, 'power')
  mkdirSync(power)
  const memory = join(here, 'firmware')
  copyFileSync(FIRMWARE[1], memory)
  const flash = `-drive if=pflash,format=raw,readonly=on,file=${FIRMWARE[0]} -drive if=pflash,format=raw,file=${memory}`
  // Without a disk, without a screen, and with a network card that has no iPXE.
  const qemu = `qemu-system-x86_64 -m 1536 -nodefaults -display none ${flash} -serial file:${console_} -daemonize -pidfile ${pidFile} \\
  -netdev tap,id=net,ifname=tap0,script=no,downscript=no -device virtio-net-pci,romfile=,netdev=net,mac=${MAC}`
  const script = `#!/bin/sh\ncase $power_mode in\n  off) ${stop} ;;\n  on) ${qemu} ;;\nesac\n`
  writeFileSync(join(power, 'machine'), script, { mode: 0o755 })

  const desk = mesh.desk(root)
  const run = async (...line: readonly string[]): Promise<string> => {
    const log = `${root.directory}.log`
    const { code, stdout, stderr } = await whileAlive(desk.mesh(...line), console_, log)
    assert.equal(code, 0, `${stderr}\n${endOf(console_)}`)
    return stdout
  }
  await run('image', 'put', 'bare', BOOT)
  await run('machine', 'add', 'm1', '--power', 'script:machine', '--mac', MAC)
  assert.equal(
    await run('machine', 'provision', 'm1', '--image', 'bare'),
    'm1: provision: it has its system, and joins\n',
  )
  assert.equal(await run('run', '--', 'sh', '-c', 'echo built on $MESH_NODE'), 'built on m1\n')
  assert.match(
    await run('machine', 'show', 'm1'),
    /^ {2}system {7}the image bare, over the network$/m,
  )
  const shell = 'EFI Internal Shell'
  assert.equal(
    await run('machine', 'boot', 'm1', '--once', shell),
    `m1: boot: ${shell} (the firmware)\nm1: off\nm1: on\n`,
  )
  // Wait only for the banner. The prompt appears five seconds later.
  await until(shell, async () => textOf(console_).includes('UEFI Interactive Shell') || undefined)
  assert.match(await run('power', 'off', 'm1'), /^m1: off\n$/)
  assert(!existsSync(pidFile))
})
