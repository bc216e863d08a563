/** Runs the launcher of a virtual machine as an ordinary hermetic build, and reads its report. */
import { constants } from 'node:fs'
import { open, readFile, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { STOP_FILE } from '../executor/executor-protocol.ts'
import type {
  BuildEnd,
  BuildInput,
  BuildOutcome,
  BuildSpec,
  IsolationBackend,
} from '../executor/executor.ts'
import { BOOT_FILES } from './boot-files.ts'
import { launchFailure, REPORT_FILE } from './guest-report.ts'
import { hostMemoryForGuest, type GuestSize } from './guest-size.ts'
import { LAUNCHER_PATHS, BOOT_TIMEOUT_SECONDS, type Hypervisor } from './qemu-command.ts'

const REPORT_BYTES_MAX = 256 * 1024
/** Backstop timeout of a launcher run. The launcher itself times out earlier, and prints the console. */
const STEP_MS = 2 * BOOT_TIMEOUT_SECONDS * 1000
export const VM_SETUP_LIMITS = { timeoutMs: STEP_MS, maxSilentMs: STEP_MS, maxLogBytes: 64 * 1024 }

/** A preparatory launcher run, such as the boot for a snapshot, has failed. `log` holds its log records. */
export class VmLaunchError extends Error {
  readonly end: BuildEnd
  readonly log: Uint8Array

  constructor(end: BuildEnd, log: Uint8Array) {
    super('message' in end ? end.message : `the virtual machine ended: ${end.kind}`)
    this.end = end
    this.log = log
  }
}

export const fileInput = (path: string, hostPath: string): BuildInput => ({
  path,
  source: { kind: 'file', hostPath },
})

export const bootInputs = (directory: string): BuildInput[] => [
  fileInput(LAUNCHER_PATHS.kernel, join(directory, BOOT_FILES.kernel)),
  fileInput(LAUNCHER_PATHS.initrd, join(directory, BOOT_FILES.initrd)),
]

type Launch = Pick<BuildSpec, 'attempt' | 'directory' | 'argv' | 'inputs'> & Partial<BuildSpec>

export function launcherSpec(
  hypervisor: Hypervisor,
  guestSize: GuestSize,
  launch: Launch,
): BuildSpec {
  return {
    isolation: 'namespace',
    isLauncher: true,
    env: { PATH: '/usr/bin:/bin', LC_ALL: 'C' },
    cwd: '/build/work',
    devices: hypervisor.isAccelerated ? ['/dev/kvm'] : [],
    network: false,
    limits: VM_SETUP_LIMITS,
    memoryLimitBytes: hostMemoryForGuest(guestSize),
    ...launch,
    inputs: [fileInput(LAUNCHER_PATHS.launcher, hypervisor.launcher), ...launch.inputs],
  }
}

/** Reads the report, and removes it and the stop file. Both are untrusted, since a guest may have escaped QEMU. */
export async function consumeLauncherReport(directory: string): Promise<string> {
  const path = join(directory, REPORT_FILE)
  const flags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK
  await using file = await open(path, flags).catch(() => undefined)
  const isFile = (await file?.stat())?.isFile() === true
  const read = isFile ? await file?.read({ buffer: Buffer.alloc(REPORT_BYTES_MAX) }) : undefined
  await Promise.allSettled([rm(path), rm(join(directory, STOP_FILE))])
  return read?.buffer.toString('utf8', 0, read.bytesRead) ?? ''
}

/** Runs QEMU's launcher for a preparatory step, such as taking a snapshot. Throws `VmLaunchError`. */
export async function runLauncher(
  sandbox: IsolationBackend,
  spec: BuildSpec,
  { isOwnKernel, signal }: { readonly isOwnKernel: boolean; readonly signal: AbortSignal },
): Promise<void> {
  const { end } = await runBuildToOutcome(sandbox, spec, signal)
  const failure = launchFailure(end, await consumeLauncherReport(spec.directory), { isOwnKernel })
  if (failure !== undefined) throw new VmLaunchError(failure, await readAttemptLog(spec.directory))
}

export async function runBuildToOutcome(
  isolator: IsolationBackend,
  spec: BuildSpec,
  signal: AbortSignal,
): Promise<BuildOutcome> {
  signal.throwIfAborted()
  const build = isolator.start(spec)
  const cancel = (): void => build.cancel()
  signal.addEventListener('abort', cancel, { once: true })
  const outcome = await build.outcome
  signal.removeEventListener('abort', cancel)
  signal.throwIfAborted()
  return outcome
}

export const readAttemptLog = (directory: string): Promise<Uint8Array> =>
  readFile(join(directory, 'log')).catch(() => new Uint8Array())
