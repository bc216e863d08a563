/**
 * Images as root file systems of builds: for which systems this machine can run them, and how. An image uses nothing of
 * the host, so a machine that can execute a system's programs can run any image of that system.
 */
import { NIX_BUILDS_FEATURE, WIDE_JOBS_FEATURE } from '../../wire/jobs/derivation.ts'
import { NIX_REVISION_FEATURE } from '../../wire/jobs/nix-revision.ts'
import { EMPTY_DIGEST } from '../../wire/core/digest.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import type { Emulator, ImageRoot } from '../executor/executor-protocol.ts'
import { QEMU_BINFMT_PATTERNS } from '../probe/emulators.ts'
import type { RunnableSystem } from '../probe/systems.ts'

/** Returns one image environment per runnable system. They do not depend on the host's userland. */
export function imageEnvironments(runnable: readonly RunnableSystem[]): Environment[] {
  const native = runnable.find(({ how }) => how === 'native')?.system
  return runnable.map(({ system, how }) => ({
    system,
    isolation: 'image',
    label: 'image',
    base: EMPTY_DIGEST,
    tools: {},
    features: [
      ...(how === 'emulated' ? [] : ['native']),
      NIX_BUILDS_FEATURE,
      NIX_REVISION_FEATURE,
      WIDE_JOBS_FEATURE,
    ],
    ...(how === 'emulated' && native !== undefined ? { machine: native } : {}),
  }))
}

/** Describes a build's root file system. `layers` are host directories, topmost first. */
export function imageRoot(layers: readonly string[], runnable: RunnableSystem): ImageRoot {
  const emulator = emulatorOf(runnable)
  return {
    layers,
    ...(runnable.how === 'compat' ? { is32Bit: true } : {}),
    ...(emulator === undefined ? {} : { emulator }),
  }
}

/** Returns the emulator that the sandbox must register; undefined if none is needed or it is registered globally. */
function emulatorOf({ system, registration, interpreter }: RunnableSystem): Emulator | undefined {
  const format = QEMU_BINFMT_PATTERNS.get(system)
  if (registration === undefined || interpreter === undefined || format === undefined)
    return undefined
  return {
    program: interpreter,
    binary: `:${format.magic}:${format.mask}`,
    flags: registration.slice(registration.lastIndexOf(':') + 1),
  }
}
