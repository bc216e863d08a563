/** Builds the command lines of host/mesh-vm.c, including QEMU's arguments and QMP steps. Pure. */
import type { GuestSystem } from './guest-systems.ts'
import type { GuestDiskSize, GuestSize } from './guest-size.ts'

/** Where the launcher finds its files in its sandbox. */
export const LAUNCHER_PATHS = {
  launcher: '/build/vm/mesh-vm',
  kernel: '/build/vm/kernel',
  initrd: '/build/vm/initrd',
  memory: '/build/vm/memory',
  state: '/build/vm/state',
  share: '/build/share',
} as const
export const SNAPSHOT_FILES = ['memory', 'state'] as const

/** The descriptors that host/qemu.c passes to QEMU. */
const FD = { memory: 10, disk: 11, monitor: 12, share: 13 }
/** How long a guest may be silent. An emulated one boots in 5 to 10 s on an idle machine. */
export const BOOT_TIMEOUT_SECONDS = 180
const SILENT_SECONDS = 60
/** Linux enables nested virtualisation on x86 by default, which would expose much more of KVM to a guest. */
const HOST_WITHOUT_NESTING = 'host,vmx=off,svm=off'
const PORT = 'jobs'

/** How this machine runs the guests of one system. */
export interface Hypervisor {
  readonly guest: GuestSystem
  readonly qemu: string
  readonly mke2fs: string
  readonly launcher: string
  readonly init: string
  /** Fingerprint of the installed QEMU, which cannot load another version's snapshots. */
  readonly stamp: string
  readonly isAccelerated: boolean
  /** The CPUs that QEMU is restricted to; empty for all. */
  readonly hostCpus: readonly number[]
  /** Whether guests are restored from snapshots instead of booting for each job. */
  readonly hasSnapshots: boolean
}

export interface GuestRunOptions {
  readonly disk: GuestDiskSize
  readonly owner: number
  readonly network: boolean
  readonly isShell: boolean
}

const send = (execute: string, args: object = {}): string[] => [
  'send',
  JSON.stringify({ execute, arguments: args }),
]
const HELLO = send('qmp_capabilities')
const READY = ['ready', '-']
/** Excludes RAM from the migration. The launcher copies the used pages itself. */
const WITHOUT_MEMORY = send('migrate-set-capabilities', {
  capabilities: ['events', 'x-ignore-shared'].map((capability) => ({ capability, state: true })),
})
const MIGRATED = ['event', '"status": "completed"']

/** Returns the command that starts QEMU without a kernel, to check that it supports the machine type. */
export const qemuProbeCommand = (hypervisor: Hypervisor, guestSize: GuestSize): string[] =>
  commandOf(hypervisor, { memory: guestSize.memoryBytes, patience: SILENT_SECONDS }, HELLO, [
    ...machineOf(hypervisor, guestSize),
    '-S',
  ])

/** Returns the command that boots a guest and snapshots it once it is ready for a job. */
export function bootCommand(hypervisor: Hypervisor, guestSize: GuestSize): string[] {
  const options = { ...bootOptions(hypervisor, guestSize), save: '/build/out/memory' }
  const save = [...send('stop'), ...send('migrate', { uri: 'exec:cat >/build/out/state' })]
  const steps = [...HELLO, ...WITHOUT_MEMORY, ...READY, ...save, ...MIGRATED]
  return commandOf(hypervisor, options, steps, [
    ...machineOf(hypervisor, guestSize),
    ...kernelOf(hypervisor),
  ])
}

/** Runs a job. QEMU cannot save a guest with a shared file system, so the devices of the job are plugged in afterwards. */
export function jobCommand(
  hypervisor: Hypervisor,
  guestSize: GuestSize,
  run: GuestRunOptions,
): string[] {
  const { hasSnapshots, mke2fs } = hypervisor
  const { disk, owner, network, isShell } = run
  const options = {
    ...(hasSnapshots
      ? { memory: guestSize.memoryBytes, restore: LAUNCHER_PATHS.memory, patience: SILENT_SECONDS }
      : bootOptions(hypervisor, guestSize)),
    disk: disk.sizeBytes,
    'disk-limit': disk.limitBytes,
    mke2fs,
    owner,
    ...(isShell && { shell: 'yes' }),
  }
  const load = send('migrate-incoming', { uri: `exec:cat ${LAUNCHER_PATHS.state}` })
  const start = hasSnapshots ? [...WITHOUT_MEMORY, ...load, ...MIGRATED, ...send('cont')] : READY
  return commandOf(
    hypervisor,
    options,
    [...HELLO, ...start, ...plugSteps(network)],
    [
      ...machineOf(hypervisor, guestSize),
      ...['-chardev', `socket,id=share,fd=${FD.share}`],
      ...(hasSnapshots ? ['-incoming', 'defer'] : []),
      ...kernelOf(hypervisor),
    ],
  )
}

/** Hot-plugs the job's devices as functions of one PCI slot. The guest detects them when function 0 appears. */
function plugSteps(network: boolean): string[] {
  const plug = (driver: string, place: number, options: object): string[] =>
    send('device_add', { driver, bus: PORT, addr: `0.${place}`, romfile: '', ...options })
  return [
    ...send('blockdev-add', {
      driver: 'file',
      'node-name': 'disk',
      filename: `/proc/self/fd/${FD.disk}`,
      locking: 'off',
      cache: { 'no-flush': true },
    }),
    ...(network
      ? [
          ...send('netdev_add', { type: 'user', id: 'net' }),
          ...plug('virtio-net-pci', 2, { netdev: 'net' }),
        ]
      : []),
    ...plug('virtio-blk-pci', 1, {
      drive: 'disk',
      'num-queues': 1,
      werror: 'stop',
      rerror: 'stop',
    }),
    ...plug('vhost-user-fs-pci', 0, {
      chardev: 'share',
      tag: 'mesh',
      'queue-size': 1024,
      multifunction: true,
    }),
  ]
}

type Options = Readonly<Record<string, string | number>>

const commandOf = (
  { hostCpus }: Hypervisor,
  options: Options,
  steps: readonly string[],
  qemu: readonly string[],
): string[] => [
  LAUNCHER_PATHS.launcher,
  ...hostCpus.flatMap((cpu) => ['cpu', String(cpu)]),
  ...Object.entries(options).flatMap(([name, value]) => [name, String(value)]),
  ...['--', ...steps, '--', ...qemu],
]

const isEmulatedX86 = ({ guest, isAccelerated }: Hypervisor): boolean =>
  guest.arch === 'x64' && !isAccelerated

const bootOptions = (hypervisor: Hypervisor, { memoryBytes }: GuestSize): Options => ({
  memory: memoryBytes,
  patience: BOOT_TIMEOUT_SECONDS,
  ...(isEmulatedX86(hypervisor) && { counter: 'yes' }),
})

function machineOf(
  { qemu, guest, isAccelerated }: Hypervisor,
  { cpus, memoryBytes }: GuestSize,
): string[] {
  return [
    ...[qemu, '-nodefaults', '-no-user-config', '-no-reboot', '-display', 'none'],
    ...['-machine', `${guest.machine},memory-backend=ram`],
    ...(isAccelerated
      ? ['-accel', 'kvm', '-cpu', guest.arch === 'x64' ? HOST_WITHOUT_NESTING : 'host']
      : ['-accel', 'tcg,tb-size=128', '-cpu', guest.emulatedCpu]),
    ...['-smp', String(cpus), '-m', `${memoryBytes}B`],
    '-object',
    `memory-backend-file,id=ram,size=${memoryBytes},share=on,mem-path=/proc/self/fd/${FD.memory}`,
    ...['-chardev', `socket,id=monitor,fd=${FD.monitor}`, '-mon', 'monitor,mode=control'],
    ...['-serial', 'stdio', '-device', `pcie-root-port,id=${PORT},chassis=1`],
  ]
}

/** Returns QEMU's kernel arguments. The kernel command line is last, so that the launcher can append to it. */
function kernelOf(hypervisor: Hypervisor): string[] {
  const options = [
    hypervisor.guest.kernelOptions,
    'quiet panic=-1 net.ifnames=0 cryptomgr.notests',
    // Emulated CPUs need no speculation mitigations, are slow at zeroing pages, and share one TSC, which is thus reliable.
    ...(hypervisor.isAccelerated ? [] : ['mitigations=off init_on_alloc=0']),
    ...(isEmulatedX86(hypervisor) ? ['tsc=reliable'] : []),
  ]
  return [
    '-kernel',
    LAUNCHER_PATHS.kernel,
    '-initrd',
    LAUNCHER_PATHS.initrd,
    '-append',
    options.join(' '),
  ]
}
