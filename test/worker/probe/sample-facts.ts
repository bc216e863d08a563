/** Probe results of an 8-CPU machine with emulators, whose KVM is unavailable in the sandbox. */
import { probedProperty } from '../../../src/worker/probe/machine-property.ts'
import type { BuildCapabilities } from '../../../src/worker/probe/machine-facts.ts'

export const FACTS: BuildCapabilities = {
  kernel: { system: 'x86_64-linux', release: '6.12.0' },
  userland: {
    system: 'x86_64-linux',
    platform: { id: 'debian', version: '12', label: 'debian-12' },
    how: 'header of /bin/sh',
  },
  cpus: probedProperty(8, '/sys/fs/cgroup/cpu.max'),
  memoryBytes: probedProperty(2 ** 34, 'memory of the machine'),
  disk: probedProperty({ totalBytes: 1000, freeBytes: 300 }, 'statfs /var/lib/mesh'),
  otherNodes: [],
  buildPlace: { ok: true, why: 'a program ran in /var/lib/mesh' },
  systems: [
    { system: 'x86_64-linux', how: 'native', why: '' },
    { system: 'i686-linux', how: 'compat', why: '' },
    { system: 'aarch64-linux', how: 'emulated', why: '' },
  ],
  otherSystems: [{ system: 's390x-linux', why: 'qemu-user-static is not installed' }],
  kvm: { host: { ok: true, why: '' }, sandbox: { ok: false, why: 'open: Permission denied' } },
}
