/**
 * What a virtual machine costs. A job that does nothing is measured from `mesh submit` to its end, beside a bare boot of the
 * same kernel to an init that only exits. Large inputs and outputs are measured beside the same job in its image.
 */
import { spawn } from 'node:child_process'
import { randomFillSync } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { findKernel } from '../../src/worker/vm/kernel-files.ts'
import { cpioOf, fileEntry, CPIO_FILE_MODES } from '../../src/formats/cpio.ts'
import { openMesh, type Desk } from '../../test/e2e/meshes.ts'
import {
  built,
  IN_BOX,
  IN_VM,
  lacksGuests,
  makeBox,
  scripted,
  untilGuests,
  WITH_GUESTS,
} from '../../test/e2e/vm/guests.ts'
import { GUEST_KERNEL } from '../../test/support/needs.ts'
import { compared, median, mediansOf, timed, type Figures, type Subject } from '../subject.ts'

const ROUNDS = 5
const DATA_ROUNDS = 3
const FILES = 10_000
const MIB = 1024 * 1024

/** QEMU's smallest machine, with no device but the console. */
async function bareBoot(directory: string): Promise<() => Promise<number>> {
  const initrd = join(directory, 'initrd')
  const init = Buffer.from('#!/busybox sh\n/busybox reboot -f\n')
  const files = [
    fileEntry('busybox', readFileSync('/bin/busybox'), CPIO_FILE_MODES.program),
    fileEntry('init', init, CPIO_FILE_MODES.program),
  ]
  await writeFile(initrd, cpioOf(files))
  const kernel = join(GUEST_KERNEL, (await findKernel(GUEST_KERNEL))?.image ?? '')
  const args = [
    ...[
      '-M',
      'microvm',
      '-accel',
      existsSync('/dev/kvm') ? 'kvm' : 'tcg',
      '-cpu',
      'max',
      '-m',
      '256',
    ],
    ...['-nodefaults', '-display', 'none', '-no-reboot', '-serial', 'null'],
    ...['-kernel', kernel, '-initrd', initrd],
    ...['-append', 'console=ttyS0 quiet tsc_early_khz=2000000 panic=-1 reboot=t'],
  ]
  return () => timed(() => once(spawn('qemu-system-x86_64', args, { stdio: 'ignore' }), 'close'))
}

function writeInputs({ directory }: Desk): void {
  for (let at = 0; at < FILES; at++) {
    const folder = join(directory, 'many', `d${at % 100}`)
    mkdirSync(folder, { recursive: true })
    writeFileSync(join(folder, `f${at}`), randomFillSync(Buffer.alloc(4096)))
  }
  writeFileSync(join(directory, 'large'), randomFillSync(Buffer.alloc(1024 * MIB)))
}

const WITH_DATA = {
  'reading 10,000 files': ['many', 'tar -c $given | wc -c > $out'],
  'copying 10,000 files to the output': ['many', 'cp -r $given $out'],
  'reading 1 GiB': ['large', 'dd if=$given of=/dev/null bs=1M; true > $out'],
  'copying 1 GiB to the output': ['large', 'dd if=$given of=$out bs=1M'],
} as const

export const subject: Subject = {
  name: 'vm',
  whyNotSmall: 'it boots virtual machines, by emulation where there is no KVM',
  async run({ log }) {
    if (lacksGuests !== false) throw new Error(lacksGuests)
    await using mesh = await openMesh()
    const options = { name: 'one', role: 'root,worker,store', isProcess: true, args: WITH_GUESTS }
    const desk = mesh.desk(await mesh.start(options))
    makeBox(desk)
    await untilGuests(desk, 'one')
    let count = 0
    const job = (script: string, ...more: readonly string[]) =>
      built(desk, scripted('job', `${script} # ${count++}`, IN_BOX, ...more))
    const nothing = (...more: readonly string[]) => timed(() => job('true > $out', IN_VM, ...more))
    const boot = await bareBoot(mesh.directory)
    await nothing()
    const starts: Figures[] = []
    for (let round = 0; round < ROUNDS; round++) {
      const bareMs = await boot()
      // No snapshot has this size yet.
      const firstMs = await nothing(`needs.memory = "${300 + 128 * round} MiB"`)
      starts.push({
        'a job that does nothing (peer: bare boot)': compared(await nothing(), 'ms', bareMs),
        'the first of its size (peer: bare boot)': compared(firstMs, 'ms', bareMs),
      })
    }
    const figures = { ...mediansOf(starts) }
    writeInputs(desk)
    for (const [name, [path, script]] of Object.entries(WITH_DATA)) {
      log(name)
      /** Returns the worker's build phase, which excludes uploading inputs and storing outputs. */
      const buildMs = async (...more: readonly string[]): Promise<number> => {
        await job(script, `inputs.given = { path = "${path}" }`, ...more)
        return (await desk.job('job')).attempts[0]?.phases.build ?? Number.NaN
      }
      const [inVm, inImage]: [number[], number[]] = [[], []]
      for (let round = 0; round < DATA_ROUNDS; round++) {
        inImage.push(await buildMs())
        inVm.push(await buildMs(IN_VM))
      }
      figures[`${name} (peer: image)`] = compared(median(inVm), 'ms', median(inImage))
    }
    return figures
  },
}
