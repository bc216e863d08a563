/** The supported guest systems, with their QEMU options and Debian package names. */

export interface GuestSystem {
  readonly system: string
  /** The architecture's name in `process.arch`. */
  readonly arch: string
  readonly qemu: string
  readonly machine: string
  readonly emulatedCpu: string
  /** Kernel command line options, including the serial console. */
  readonly kernelOptions: string
  readonly packages: { readonly qemu: string; readonly kernel: string; readonly compiler: string }
}

export const GUEST_SYSTEMS: readonly GuestSystem[] = [
  {
    system: 'x86_64-linux',
    arch: 'x64',
    qemu: 'qemu-system-x86_64',
    machine: 'q35,sata=off,smbus=off,vmport=off',
    // With ERMS a guest copies memory byte by byte, four times slower. A fifth level of page tables slows each TLB miss.
    emulatedCpu: 'max,la57=off,erms=off,fsrm=off',
    kernelOptions: 'console=ttyS0 reboot=t no_timer_check i8042.nokbd i8042.noaux',
    packages: {
      qemu: 'qemu-system-x86',
      kernel: 'linux-image-cloud-amd64',
      compiler: 'gcc-x86-64-linux-gnu libc6-dev-amd64-cross',
    },
  },
  {
    system: 'aarch64-linux',
    arch: 'arm64',
    qemu: 'qemu-system-aarch64',
    machine: 'virt,gic-version=max',
    // Newer CPUs have pointer authentication, whose emulation makes all programs several times slower.
    emulatedCpu: 'cortex-a72',
    kernelOptions: 'console=ttyAMA0',
    packages: {
      qemu: 'qemu-system-arm',
      kernel: 'linux-image-cloud-arm64',
      compiler: 'gcc-aarch64-linux-gnu libc6-dev-arm64-cross',
    },
  },
]
