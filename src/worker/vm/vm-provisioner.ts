/** Prepares virtual machines: keeps the boot files of kernels and the snapshots of booted guests, and makes the launcher of a build. */
import { chown, lstat, mkdir, mkdtemp, writeFile } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { formatSize } from '../../base/units.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import type { JobserverStyle } from '../../jobserver/make-style.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Build, BuildInput, BuildSpec, IsolationBackend } from '../executor/executor.ts'
import { MakeVersionProbe, type ProbeRunner } from '../jobserver/make-probe.ts'
import { readProbeResult } from '../jobserver/run-trial.ts'
import type { HostLayout } from '../sandbox/sandbox-layout.ts'
import { BOOT_FILES, writeBootFiles } from './boot-files.ts'
import { GuestBuild, type PreparedVmLaunch } from './guest-build.ts'
import { guestJobOf, guestUidOf } from './guest-job.ts'
import { guestDiskSizeOf, guestSizeOf, type GuestSize } from './guest-size.ts'
import { BadKernelError, findKernel, type KernelFiles } from './kernel-files.ts'
import {
  bootInputs,
  fileInput,
  launcherSpec,
  runBuildToOutcome,
  runLauncher,
  VM_SETUP_LIMITS,
} from './launches.ts'
import {
  LAUNCHER_PATHS,
  bootCommand,
  jobCommand,
  SNAPSHOT_FILES,
  type Hypervisor,
} from './qemu-command.ts'
import { RefCountedDirectoryCache, type CachedDirectoryRef } from './ref-counted-directory-cache.ts'

/** Maximum number of cached kernels, at about 20 MiB of disk each. */
const KERNELS_MAX = 8
/** Maximum number of cached snapshots. Each takes about 100 MiB plus 2% of its guest's memory. */
const SNAPSHOTS_MAX = 8
/** A snapshot's size limit is this value plus `SNAPSHOT_SHARE_MAX` of its guest's memory. */
const SNAPSHOT_BYTES_MAX = 1024 * 1024 * 1024
const SNAPSHOT_SHARE_MAX = 0.05
const PROBE_LIMITS = { ...VM_SETUP_LIMITS, timeoutMs: 60_000 }
/** Disk limit of a guest that only runs a probe. */
export const PROBE_VM_DISK_BYTES = 16 * 1024 * 1024

export interface CachedGuestKernel {
  readonly files: KernelFiles
  readonly digest: Digest
  /** Per-kernel probe cache, because an untrusted kernel could misreport an image's version of make. */
  readonly makeProbe: MakeVersionProbe
}

/** A kernel with its boot files, and the root directory that has its modules. */
export interface BootKernel {
  readonly held: CachedDirectoryRef<CachedGuestKernel>
  readonly root: string
}

export interface VmRuntimeConfig extends Hypervisor {
  readonly ownKernel: BootKernel | undefined
}

export interface VmProvisionerDeps {
  readonly sandbox: IsolationBackend
  readonly layout: HostLayout
  /** The resources that the worker has for all its builds. */
  readonly capacity: () => GuestSize
}

export class VmProvisioner implements AsyncDisposable {
  readonly #deps: VmProvisionerDeps
  readonly #directory: string
  readonly #kernels: RefCountedDirectoryCache<CachedGuestKernel>
  readonly #snapshots: RefCountedDirectoryCache<void>

  /** `directory` must be empty and used by nothing else. */
  constructor(deps: VmProvisionerDeps, directory: string) {
    this.#deps = deps
    this.#directory = directory
    this.#kernels = new RefCountedDirectoryCache(directory, 'kernel', KERNELS_MAX)
    this.#snapshots = new RefCountedDirectoryCache(directory, 'snapshot', SNAPSHOTS_MAX)
  }

  start(host: VmRuntimeConfig, spec: BuildSpec): Build {
    return new GuestBuild(this.#deps.sandbox, spec, (signal) =>
      this.launcherOf(host, spec, { isShell: false, signal }),
    )
  }

  /** Prepares the boot files of the kernel in `root`, cached by `key`, which identifies its content. Throws BadKernelError. */
  async kernelIn(
    { guest, init }: Pick<Hypervisor, 'guest' | 'init'>,
    {
      key,
      root,
      files,
    }: { readonly key: string; readonly root: string; readonly files?: KernelFiles },
    signal: AbortSignal,
  ): Promise<BootKernel> {
    const make = async (path: string, making: AbortSignal): Promise<CachedGuestKernel> => {
      const found = files ?? (await findKernel(root))
      if (found === undefined) throw new BadKernelError('the image has no /boot/vmlinuz-VERSION')
      if (found.system !== guest.system)
        throw new BadKernelError(
          `/${found.image} is for ${found.system}, and the build for ${guest.system}`,
        )
      const digest = await writeBootFiles(path, { root, files: found, init }, making)
      return { files: found, digest, makeProbe: new MakeVersionProbe() }
    }
    return { root, held: await this.#kernels.take(`${guest.system} ${key}`, make, signal) }
  }

  /** Prepares the sandboxed QEMU run for a VM build. Throws `BadKernelError` or `VmLaunchError`. */
  async launcherOf(
    host: VmRuntimeConfig,
    spec: BuildSpec,
    { isShell, signal }: { readonly isShell: boolean; readonly signal: AbortSignal },
  ): Promise<PreparedVmLaunch> {
    using stack = new DisposableStack()
    const kernel = await this.#kernelOf(host, spec, signal)
    stack.use(kernel.held)
    const [guestSize, disk] = [guestSizeOf(spec, this.#deps.capacity()), guestDiskSizeOf(spec)]
    const isOwnKernel = spec.guest?.kernel.kind === 'own'
    const snapshot = host.hasSnapshots
      ? stack.use(await this.#snapshotOf(host, { kernel, guestSize, isOwnKernel }, signal))
      : undefined
    const style = await this.#makeStyle(host, spec, kernel, signal)
    const job = guestJobOf(this.#deps.layout, spec, { guestSize, disk, style })
    const { attempt, directory, network, limits, jobs, isHard, credentials } = spec
    const launcher = launcherSpec(host, guestSize, {
      attempt,
      directory,
      network,
      limits,
      jobs,
      isHard,
      credentials,
      diskLimitBytes: spec.diskLimitBytes,
      argv: jobCommand(host, guestSize, { disk, owner: guestUidOf(spec), network, isShell }),
      inputs: [
        ...bootInputs(kernel.held.path),
        ...(snapshot === undefined ? [] : snapshotInputs(snapshot.path)),
        ...moduleInputs(kernel),
        ...job.inputs,
        ...(await this.#written(directory, job.files)),
      ],
    })
    const held = stack.move()
    return { spec: launcher, [Symbol.dispose]: () => held.dispose() }
  }

  /** Runs `use` with a temporary attempt directory for a build that is no job, such as the boot for a snapshot. */
  async inTrial<T>(
    use: (place: Pick<BuildSpec, 'attempt' | 'directory'>) => Promise<T>,
  ): Promise<T> {
    const directory = await mkdtemp(join(this.#directory, 'vm-trial-'))
    try {
      return await use({ attempt: basename(directory), directory })
    } finally {
      await removeTree(directory)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#snapshots[Symbol.asyncDispose]()
    await this.#kernels[Symbol.asyncDispose]()
  }

  #kernelOf(host: VmRuntimeConfig, { guest }: BuildSpec, signal: AbortSignal): Promise<BootKernel> {
    if (guest?.kernel.kind === 'tree')
      return this.kernelIn(host, { key: guest.kernel.digest, root: guest.kernel.path }, signal)
    const { ownKernel } = host
    const digest = ownKernel?.held.value.digest
    if (ownKernel === undefined || (guest?.kernel.digest ?? digest) !== digest)
      throw new Error('this node does not have the kernel that the job was granted for')
    return Promise.resolve({ ...ownKernel, held: ownKernel.held.share() })
  }

  #snapshotOf(
    host: Hypervisor,
    of: {
      readonly kernel: BootKernel
      readonly guestSize: GuestSize
      readonly isOwnKernel: boolean
    },
    signal: AbortSignal,
  ): Promise<CachedDirectoryRef<void>> {
    const { kernel, guestSize, isOwnKernel } = of
    const boot = async (directory: string, booting: AbortSignal): Promise<void> => {
      using files = kernel.held.share()
      const spec = launcherSpec(host, guestSize, {
        attempt: basename(directory),
        directory,
        argv: bootCommand(host, guestSize),
        inputs: bootInputs(files.path),
        jobs: guestSize.cpus,
        diskLimitBytes: 2 * guestSize.memoryBytes,
      })
      await runLauncher(this.#deps.sandbox, spec, { isOwnKernel, signal: booting })
      let sizeBytes = 0
      for (const name of SNAPSHOT_FILES) {
        const found = await lstat(join(directory, 'out', name))
        if (!found.isFile()) throw new Error(`the boot has left no ${name}`)
        sizeBytes += 512 * found.blocks
      }
      if (sizeBytes > SNAPSHOT_BYTES_MAX + guestSize.memoryBytes * SNAPSHOT_SHARE_MAX)
        throw new BadKernelError(
          `it has filled ${formatSize(sizeBytes)} of memory before its init was ready`,
        )
    }
    const key = [
      kernel.held.path,
      host.stamp,
      host.isAccelerated,
      guestSize.cpus,
      guestSize.memoryBytes,
    ].join(' ')
    return this.#snapshots.take(key, boot, signal)
  }

  /** Detects the version of make. The probe runs in a VM too, because the job supplies that make. */
  async #makeStyle(
    host: VmRuntimeConfig,
    spec: BuildSpec,
    { held }: BootKernel,
    signal: AbortSignal,
  ): Promise<JobserverStyle> {
    const { jobs, memoryLimitBytes, guest, store } = spec
    if (jobs === undefined || store !== undefined) return 'none'
    const guests: IsolationBackend = { start: (trial) => this.start(host, trial) }
    const ask: ProbeRunner = (trial) =>
      this.inTrial(async (place) => {
        const whole = {
          ...trial,
          ...place,
          jobs,
          memoryLimitBytes,
          guest,
          mayRunMake: false,
          limits: PROBE_LIMITS,
          diskLimitBytes: PROBE_VM_DISK_BYTES,
        }
        return await readProbeResult(
          await runBuildToOutcome(guests, whole, signal),
          place.directory,
        )
      })
    for (;;)
      try {
        return await raceWithAbort(held.value.makeProbe.styleFor(spec, ask), signal)
      } catch (error) {
        // Retry if another build started the shared probe and was then cancelled.
        if (signal.aborted || !(error instanceof Error && error.name === 'AbortError')) throw error
      }
  }

  /** Writes the generated files, readable only by the launcher: variables may contain a proxy password. */
  async #written(directory: string, files: ReadonlyMap<string, string>): Promise<BuildInput[]> {
    const { uid, gid } = this.#deps.layout
    await mkdir(join(directory, 'share'), { mode: 0o700 })
    return await Promise.all(
      [...files].map(async ([name, content]) => {
        const path = join(directory, 'share', name)
        await writeFile(path, content, { mode: 0o600 })
        await chown(path, uid, gid)
        return fileInput(`${LAUNCHER_PATHS.share}/${name}`, path)
      }),
    )
  }
}

const snapshotInputs = (directory: string): BuildInput[] =>
  SNAPSHOT_FILES.map((name) => fileInput(LAUNCHER_PATHS[name], join(directory, 'out', name)))

function moduleInputs({ held, root }: BootKernel): BuildInput[] {
  const { modules } = held.value.files
  if (modules === undefined) return []
  return [
    fileInput(`${LAUNCHER_PATHS.share}/${BOOT_FILES.index}`, join(held.path, BOOT_FILES.index)),
    {
      path: `${LAUNCHER_PATHS.share}/modules`,
      source: { kind: 'dir', hostPath: join(root, modules) },
    },
  ]
}
