/** The C programs that VMs need: QEMU's launcher on the host, and the guest's init. */
import type { CProgram } from '../../install/c-program.ts'
import { SHARED_C_PARTS } from '../sandbox/helper-program.ts'

export const VM_LAUNCHER_PROGRAM: CProgram = {
  name: 'mesh-vm',
  sources: [
    'vm/host/mesh-vm.c',
    'vm/host/qemu.c',
    'vm/host/vhost-user.c',
    'vm/host/file-server.c',
    'vm/host/output-stream.c',
    'vm/channels.h',
  ],
  parts: ['sandbox/report'],
}

export const GUEST_INIT: CProgram = {
  name: 'mesh-init',
  mustBeStatic: true,
  sources: [
    'vm/guest/mesh-init.c',
    'vm/guest/modules.c',
    'vm/guest/build-root.c',
    'vm/guest/send-outputs.c',
    'vm/channels.h',
  ],
  parts: SHARED_C_PARTS,
}
