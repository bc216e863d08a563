/** A machine that QEMU emulates: Debian's kernel, and cgroup v2 with all controllers. It needs no KVM. */
import { execFileSync } from 'node:child_process'
import { globSync } from 'node:fs'
import { join } from 'node:path'
import { linkUnit, put } from './file-system.ts'
import { HostProcess } from './host-process.ts'
import type { Access, Backend } from './machine.ts'

const MODELS = {
  amd64: { qemu: 'qemu-system-x86_64 -machine q35 -cpu Nehalem,+rdrand', console: 'ttyS0' },
  arm64: { qemu: 'qemu-system-aarch64 -machine virt -cpu cortex-a72', console: 'ttyAMA0' },
} as const

export const EMULATED_CPUS = 2
const MEMORY = '3G'
const DISK = '16G'
/** An emulated CPU on a busy host misses the usual limits for a start and for the watchdog. */
const PATIENT_MANAGER = '[Manager]\nDefaultTimeoutStartSec=15min\nDefaultDeviceTimeoutSec=15min\n'
const PATIENT_NODE = '[Service]\nWatchdogSec=15min\n'

/** `access.within` must enter the namespace of the switch, which has the device `bridge`. */
export function openEmulated(
  arch: keyof typeof MODELS,
  root: string,
  { name, address, within }: Access,
): Backend {
  const network = `[Match]\nType=ether\n[Network]\nAddress=${address}/16\nLinkLocalAddressing=no\n`
  put(root, 'etc/systemd/network/test.network', network)
  const networkd = 'systemd-networkd.service'
  linkUnit(root, `multi-user.target.wants/${networkd}`, `/usr/lib/systemd/system/${networkd}`)
  for (const manager of ['system', 'user']) {
    put(root, `etc/systemd/${manager}.conf.d/patient.conf`, PATIENT_MANAGER)
    put(root, `usr/lib/systemd/${manager}/mesh-node.service.d/patient.conf`, PATIENT_NODE)
  }
  const disk = `${root}.img`
  execFileSync('mke2fs', ['-q', '-t', 'ext4', '-d', root, disk, DISK], { stdio: 'pipe' })

  const [enter = '', ...at] = within
  const tap = `tap-${name}`
  execFileSync(enter, [...at, 'ip', 'tuntap', 'add', tap, 'mode', 'tap'])
  execFileSync(enter, [...at, 'ip', 'link', 'set', tap, 'master', 'bridge', 'up'])

  const { qemu, console } = MODELS[arch]
  const [kernel = ''] = globSync(join(root, 'boot/vmlinuz-*'))
  const mac = `52:54:00:00:00:${address.split('.').at(-1)?.padStart(2, '0')}`
  const command = [
    ...within,
    ...qemu.split(' '),
    ...['-accel', 'tcg,thread=multi', '-smp', `${EMULATED_CPUS}`, '-m', MEMORY],
    ...['-nodefaults', '-display', 'none', '-serial', 'stdio', '-no-reboot', '-kernel', kernel],
    // The kernel has NVMe and ext4 built in, so it needs no initramfs.
    ...[
      '-append',
      `root=/dev/nvme0n1 rootwait rw quiet console=${console} panic=-1 mitigations=off`,
    ],
    ...['-drive', `file=${disk},format=raw,if=none,id=disk,cache=unsafe`],
    ...['-device', 'nvme,drive=disk,serial=1'],
    ...['-netdev', `tap,id=net,ifname=${tap},script=no,downscript=no`],
    ...['-device', `virtio-net-pci,netdev=net,mac=${mac},romfile=`],
  ]
  const host = new HostProcess()
  return { run: () => host.run(command), stop: () => host.kill() }
}
