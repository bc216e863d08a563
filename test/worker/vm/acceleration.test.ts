/** The parts of running with KVM that can be checked without it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { GUEST_SYSTEMS } from '../../../src/worker/vm/guest-systems.ts'
import { bootCommand } from '../../../src/worker/vm/qemu-command.ts'
import { selectSameTypeCpus } from '../../../src/worker/vm/uniform-cpus.ts'
import { directoryWith } from '../../support/directory-with.ts'

test('vm: accelerated guests get no nested virtualisation, and stay on the chosen CPUs', () => {
  for (const guest of GUEST_SYSTEMS) {
    const programs = { qemu: '', mke2fs: '', launcher: '', init: '', stamp: '' }
    const host = { ...programs, guest, isAccelerated: true, hasSnapshots: true, hostCpus: [4, 5] }
    const words = bootCommand(host, { cpus: 1, memoryBytes: 2 ** 29 })
    assert.equal(
      words[words.indexOf('-cpu') + 1],
      guest.arch === 'x64' ? 'host,vmx=off,svm=off' : 'host',
    )
    assert.deepEqual(words.slice(1, 5), ['cpu', '4', 'cpu', '5'])
  }
})

test('vm: on big.LITTLE machines, guests get the allowed CPU type with more total capacity', () => {
  const files = [400, 400, 400, 400, 1024, 1024].flatMap((capacity, cpu) => [
    [`sys/devices/system/cpu/cpu${cpu}/cpu_capacity`, `${capacity}\n`],
    [`sys/devices/system/cpu/cpu${cpu}/regs/identification/midr_el1`, `0x${capacity}\n`],
  ])
  const chosen = (allowed: string): number[] =>
    selectSameTypeCpus(
      directoryWith({
        ...Object.fromEntries(files),
        'proc/self/status': `Cpus_allowed_list:\t${allowed}\n`,
      }),
    )
  assert.deepEqual(['0-7', '0-2,5', '4-7'].map(chosen), [[4, 5], [0, 1, 2], []])
})
