/** Finds out how this machine can run the guests of one system, by running one. */
import { dirname } from 'node:path'
import { messageOf } from '../../base/errors.ts'
import { LogDecoder } from '../../wire/logs/log-record.ts'
import type { IsolationBackend } from '../executor/executor.ts'
import type { FeatureProbeResult } from '../probe/machine-property.ts'
import type { GuestVmSupport } from '../probe/vm-offer.ts'
import type { VmPrerequisites } from '../probe/vm-prerequisites.ts'
import { findProgram } from '../../install/c-program.ts'
import { PROBE_VM_DISK_BYTES, type VmRuntimeConfig, type VmProvisioner } from './vm-provisioner.ts'
import {
  VmLaunchError,
  launcherSpec,
  readAttemptLog,
  runBuildToOutcome,
  runLauncher,
  VM_SETUP_LIMITS,
} from './launches.ts'
import { qemuProbeCommand } from './qemu-command.ts'
import { selectSameTypeCpus } from './uniform-cpus.ts'
import { GUEST_INIT, VM_LAUNCHER_PROGRAM } from './vm-programs.ts'

const SMALLEST = { cpus: 1, memoryBytes: 512 * 1024 * 1024 }

interface TrialDeps {
  readonly vmProvisioner: VmProvisioner
  readonly sandbox: IsolationBackend
  /** Directory into which the VM launcher and the guest's init are compiled. */
  readonly directory: string
  /** Whether builds in the sandbox may use KVM. */
  readonly kvm: FeatureProbeResult
}

/** The result of a test boot. The caller must dispose of the kernel reference that `host` holds. */
export interface TestBootResult extends Pick<GuestVmSupport, 'why' | 'hasFailed'> {
  readonly host: VmRuntimeConfig | undefined
}

/** Finds the fastest working mode: KVM over emulation, and snapshots over booting each job. Throws only on abort. */
export async function probeVmSupport(
  deps: TrialDeps,
  prerequisites: VmPrerequisites,
  signal: AbortSignal,
): Promise<TestBootResult> {
  const { guest, qemu, mke2fs, kernel, lack, stamp } = prerequisites
  if (qemu === undefined || mke2fs === undefined || lack !== undefined)
    return { host: undefined, why: lack ?? '' }
  const isNative = guest.arch === process.arch
  const programs = await Promise.all([
    findProgram(VM_LAUNCHER_PROGRAM, deps.directory),
    findProgram(GUEST_INIT, deps.directory, guest.arch),
  ]).catch((error: unknown) => messageOf(error).split('\n')[0])
  if (typeof programs !== 'object') {
    const compiler = isNative ? 'gcc libc6-dev' : guest.packages.compiler
    return { host: undefined, why: `${programs}: apt install ${compiler}`, hasFailed: true }
  }
  const [launcher, init] = programs
  const ownKernel =
    kernel &&
    (await deps.vmProvisioner
      .kernelIn({ guest, init }, { key: stamp, ...kernel }, signal)
      .catch(messageOf))
  signal.throwIfAborted()
  if (typeof ownKernel === 'string')
    return { host: undefined, why: `its kernel cannot be read: ${ownKernel}`, hasFailed: true }
  const noKvm = isNative && !deps.kvm.ok ? [deps.kvm.why] : []
  const problems: string[] = []
  for (const isAccelerated of isNative && deps.kvm.ok ? [true, false] : [false])
    for (const hasSnapshots of ownKernel === undefined ? [true] : [true, false]) {
      const host = {
        guest,
        qemu,
        mke2fs,
        launcher,
        init,
        stamp,
        isAccelerated,
        hostCpus: isAccelerated ? selectSameTypeCpus() : [],
        hasSnapshots,
        ownKernel,
      }
      const problem = await tryHost(deps, host, signal).catch(problemOf)
      if (problem === undefined)
        return {
          host,
          why: [triedText(host), ...noKvm, ...problems].join('; '),
          hasFailed: problems.length > 0,
        }
      if (signal.aborted) break
      problems.push(
        `${isAccelerated ? 'with KVM' : 'emulated'}${hasSnapshots ? ' from a snapshot' : ''}: ${problem}`,
      )
    }
  ownKernel?.held[Symbol.dispose]()
  signal.throwIfAborted()
  return { host: undefined, why: `the trial failed ${problems.at(-1)}`, hasFailed: true }
}

function triedText({ ownKernel }: VmRuntimeConfig): string {
  if (ownKernel === undefined)
    return 'QEMU has started; jobs need a kernel of their own (needs.kernel)'
  return `a guest has booted ${ownKernel.held.value.files.version || ownKernel.held.value.files.image}`
}

/** Runs a test build whose builder is the guest's init program. Throws VmLaunchError. */
function tryHost(
  { vmProvisioner, sandbox }: TrialDeps,
  host: VmRuntimeConfig,
  signal: AbortSignal,
): Promise<undefined> {
  return vmProvisioner.inTrial(async (place) => {
    if (host.ownKernel === undefined) {
      const spec = launcherSpec(host, SMALLEST, {
        ...place,
        argv: qemuProbeCommand(host, SMALLEST),
        inputs: [],
      })
      await runLauncher(sandbox, spec, { isOwnKernel: true, signal })
      return undefined
    }
    const { end } = await runBuildToOutcome(
      { start: (spec) => vmProvisioner.start(host, spec) },
      {
        ...place,
        isolation: 'image',
        image: { layers: [dirname(host.init)] },
        guest: {
          system: host.guest.system,
          isRoot: false,
          kernel: { kind: 'own', digest: undefined },
        },
        argv: [`/${GUEST_INIT.name}`],
        env: {},
        cwd: '/build/work',
        inputs: [],
        network: false,
        limits: VM_SETUP_LIMITS,
        diskLimitBytes: PROBE_VM_DISK_BYTES,
      },
      signal,
    )
    if (end.kind === 'exited' && end.code === 0) return undefined
    throw new VmLaunchError(end, await readAttemptLog(place.directory))
  })
}

/** Formats a failed test boot with the most relevant console line, because its log is not kept. */
function problemOf(error: unknown): string {
  const records = error instanceof VmLaunchError ? new LogDecoder().push(error.log) : []
  const lines = Buffer.concat(records.map(({ bytes }) => bytes))
    .toString()
    .trim()
    .split('\n')
  const telling = lines.find((line) => /failed to start|Kernel panic/.test(line)) ?? lines.at(-1)
  return messageOf(error).replace('the log ends with its console', `its console says: ${telling}`)
}
