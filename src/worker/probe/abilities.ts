/**
 * Probes whether this process can create namespaces, chroots and overlays.
 *
 * Each is tried separately, because kernels, containers and security modules restrict them in too many ways to infer
 * the result. Failures are reported with their exact error.
 */
import { mkdir, mkdtemp, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { removeTree } from '../../files/threads/remove-job.ts'
import type { FeatureProbeResult } from './machine-property.ts'
import { systemOfKernel } from './systems.ts'
import { generateProbeElf, PROBE_ELF_TARGETS, PROBE_SUCCESS_EXIT_CODE } from './trial-program.ts'
import { tryProgram, type ProgramTrialResult } from './try-program.ts'

export const NAMESPACES = ['user', 'mount', 'pid', 'net', 'ipc', 'uts', 'cgroup', 'time'] as const
type Namespace = (typeof NAMESPACES)[number]

export interface IsolationSupport {
  readonly namespaces: Readonly<Record<Namespace, FeatureProbeResult>>
  readonly chroot: FeatureProbeResult
  readonly overlay: {
    readonly asRoot: FeatureProbeResult
    readonly inUserNamespace: FeatureProbeResult
  }
}

const isRoot = (): boolean => process.geteuid?.() === 0

/** Runs all probes in a temporary subdirectory of `directory`. */
export async function probeIsolationSupport({
  directory = tmpdir(),
} = {}): Promise<IsolationSupport> {
  const own = await mkdtemp(join(directory, 'mesh-abilities-'))
  try {
    const entries: [Namespace, FeatureProbeResult][] = []
    for (const name of NAMESPACES) entries.push([name, await tryNamespace(name)])
    const namespaces = Object.fromEntries(entries)
    return {
      namespaces: complete(namespaces),
      chroot: await tryChroot(own),
      overlay: {
        asRoot: isRoot()
          ? await tryOverlay(own, 'root', ['--mount'])
          : { ok: false, why: 'this process is not root' },
        inUserNamespace: await tryOverlay(own, 'user', ['--user', '--map-root-user', '--mount']),
      },
    }
  } finally {
    await removeTree(own)
  }
}

function complete(
  found: Partial<Record<Namespace, FeatureProbeResult>>,
): Record<Namespace, FeatureProbeResult> {
  const untried = { ok: false, why: 'was not tried' }
  const of = (name: Namespace): FeatureProbeResult => found[name] ?? untried
  return {
    user: of('user'),
    mount: of('mount'),
    pid: of('pid'),
    net: of('net'),
    ipc: of('ipc'),
    uts: of('uts'),
    cgroup: of('cgroup'),
    time: of('time'),
  }
}

/** Tries to create a namespace. Users other than root do so inside a new user namespace. */
async function tryNamespace(name: Namespace): Promise<FeatureProbeResult> {
  const flags = [
    ...(name === 'user' || !isRoot() ? ['--user', '--map-root-user'] : []),
    ...(name === 'user' ? [] : [`--${name}`]),
    ...(name === 'pid' ? ['--fork'] : []),
  ]
  const tried = await tryProgram('unshare', [...flags, '--', 'true'])
  return abilityOf(tried, 0, `unshare ${flags.join(' ')}`)
}

async function tryChroot(own: string): Promise<FeatureProbeResult> {
  const root = join(own, 'root')
  await mkdir(root)
  const system = systemOfKernel()
  const kind = PROBE_ELF_TARGETS.get(system)
  if (kind === undefined) return { ok: false, why: `no trial program for ${system}` }
  await writeFile(join(root, 'trial'), generateProbeElf(kind), { mode: 0o755 })
  const command = [
    ...(isRoot() ? [] : ['unshare', '--user', '--map-root-user', '--']),
    'chroot',
    root,
    '/trial',
  ]
  const [program = 'chroot', ...args] = command
  const how = isRoot() ? 'chroot as root' : 'chroot in a user namespace'
  return abilityOf(await tryProgram(program, args), PROBE_SUCCESS_EXIT_CODE, how)
}

/** Script that writes a file in an overlay, and checks that the lower layer is unchanged. */
const OVERLAY_TRIAL = `mount -t overlay -o "lowerdir=$1/low,upperdir=$1/up,workdir=$1/work$2" mesh "$1/all" || exit 2
echo above > "$1/all/file" || exit 3
[ "$(cat "$1/low/file")" = below ] && [ "$(cat "$1/all/file")" = above ] || { echo "what was written above is seen below" >&2; exit 4; }`

async function tryOverlay(
  own: string,
  name: string,
  flags: readonly string[],
): Promise<FeatureProbeResult> {
  const base = join(own, `overlay-${name}`)
  // The mount fails if this directory is itself on an overlay, as in many containers.
  for (const layer of ['low', 'up', 'work', 'all'])
    await mkdir(join(base, layer), { recursive: true })
  await writeFile(join(base, 'low/file'), 'below\n')
  const options = name === 'user' ? ',userxattr' : ''
  const tried = await tryProgram('unshare', [
    ...flags,
    '--',
    '/bin/sh',
    '-c',
    OVERLAY_TRIAL,
    'sh',
    base,
    options,
  ])
  return abilityOf(tried, 0, `mount -t overlay${options === '' ? '' : ' -o userxattr'}`)
}

const abilityOf = (
  { code, why }: ProgramTrialResult,
  right: number,
  how: string,
): FeatureProbeResult =>
  code === right ? { ok: true, why: how } : { ok: false, why: `${how}: ${why}` }
