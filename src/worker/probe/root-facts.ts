/** Inspects a chroot or unpacked image, and enters it to test whether its programs run here. Changes nothing in it. */
import { mkdtemp } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { removeTree } from '../../files/threads/remove-job.ts'
import type { FeatureProbeResult } from './machine-property.ts'
import { probeAllSystems, tryInChroot, type RunnableSystem } from './systems.ts'
import { readUserland, resolveInRootfs, type HostPlatform } from './userland.ts'

export interface RootfsFacts {
  readonly v: 1
  readonly root: string
  /** Null if the system cannot be detected. */
  readonly system: string | null
  readonly platform: HostPlatform
  /** The files from which `system` and `platform` were detected. */
  readonly how: string
  /** How this machine would run the root's programs. */
  readonly runs: RunnableSystem['how'] | 'no'
  /** Whether the root's shell ran under chroot. */
  readonly entered: FeatureProbeResult
  /** The WANTED_TOOLS that the root's shell finds; empty if the shell did not run. */
  readonly tools: readonly string[]
}

const WANTED_TOOLS = 'cc gcc clang c++ ld as ar make cmake ninja python3 perl node go rustc java'
const SCRIPT = `PATH=/usr/local/bin:/usr/bin:/bin
for tool in ${WANTED_TOOLS}; do command -v "$tool" >/dev/null && echo "$tool"; done
exit 0`
const SHELLS = ['/bin/sh', '/usr/bin/sh', '/bin/busybox']

export async function probeRootfs(root: string, directory = tmpdir()): Promise<RootfsFacts> {
  const { system, platform, how } = readUserland(root)
  const facts = { v: 1, root, system: system ?? null, platform, how } as const
  const no = (why: string): RootfsFacts => ({
    ...facts,
    runs: 'no',
    entered: { ok: false, why },
    tools: [],
  })
  if (system === undefined) return no('its system cannot be detected')
  const { runnable, others } = await probeAllSystems({ directory })
  const found = runnable.find((candidate) => candidate.system === system)
  if (found === undefined)
    return no(others.find((other) => other.system === system)?.why ?? `no probe knows ${system}`)
  const shell = SHELLS.find((path) => resolveInRootfs(root, path) !== undefined)
  if (shell === undefined)
    return {
      ...facts,
      runs: found.how,
      entered: { ok: false, why: 'it has no /bin/sh to run' },
      tools: [],
    }
  const own = await mkdtemp(join(directory, 'mesh-root-'))
  try {
    const command = shell.endsWith('busybox') ? [shell, 'sh'] : [shell]
    const { registration } = found
    const tried = await tryInChroot(root, [...command, '-c', SCRIPT], {
      binfmt: own,
      ...(registration === undefined ? {} : { registration }),
    })
    return {
      ...facts,
      runs: found.how,
      entered:
        tried.code === 0
          ? { ok: true, why: `${shell} ran in it` }
          : { ok: false, why: `${shell}: ${tried.why}` },
      tools: tried.code === 0 ? tried.stdout.split('\n').filter((name) => name !== '') : [],
    }
  } finally {
    await removeTree(own)
  }
}
