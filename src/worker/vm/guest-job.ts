/**
 * Describes a build to its VM. The guest gets the sandbox's specification with guest paths instead of host paths, so
 * both assemble the same root from one list of mounts. Pure.
 */
import { basename, join } from 'node:path'
import { FIFO_NAME } from '../../jobserver/jobserver.ts'
import { jobserverVariables, type JobserverStyle } from '../../jobserver/make-style.ts'
import type { BuildInput, BuildSpec } from '../executor/executor.ts'
import { JOBSERVER_FDS } from '../jobserver/build-jobs.ts'
import { encodeSandboxSpec } from '../sandbox/helper-command.ts'
import {
  CONTROL_DIRECTORY,
  SANDBOX_UID,
  sandboxMountsOf,
  type HostLayout,
  type SandboxMount,
} from '../sandbox/sandbox-layout.ts'
import type { GuestDiskSize, GuestSize } from './guest-size.ts'
import { LAUNCHER_PATHS } from './qemu-command.ts'
import { guestCpuFiles } from '../sandbox/cpu-files.ts'

/** Paths in the guest. The first three must match guest/mesh-init.c. */
const IN_GUEST = { share: '/share', disk: '/disk', control: '/control', root: '/new' }
const RESOLVER = '/etc/resolv.conf'
/** QEMU forwards DNS queries for this address to the host's resolver. */
const GUEST_RESOLVER = 'nameserver 10.0.2.3\n'
const HOST_ADDRESS = '10.0.2.2'
const PROXY_VARIABLE = /^(?:https?|ftp|all)_proxy$/i
const LOOPBACK_HOST = /(?<=^|\/\/|@)(?:localhost|127\.0\.0\.1)(?=[:/]|$)/

export interface GuestJob {
  /** Host files to mount under `LAUNCHER_PATHS.share`. */
  readonly inputs: readonly BuildInput[]
  /** Generated files of the shared directory: content by name. */
  readonly files: ReadonlyMap<string, string>
}

export const guestUidOf = ({ guest }: BuildSpec): number =>
  guest?.isRoot === true ? 0 : SANDBOX_UID

export function guestJobOf(
  host: HostLayout,
  spec: BuildSpec,
  {
    guestSize,
    disk,
    style,
  }: {
    readonly guestSize: GuestSize
    readonly disk: GuestDiskSize
    readonly style: JobserverStyle
  },
): GuestJob {
  const share = new Share()
  const owner = guestUidOf(spec)
  const layout = { ...host, uid: owner, gid: owner, root: IN_GUEST.root, cpus: [] }
  const jobserver = { path: `/build/${CONTROL_DIRECTORY}/${FIFO_NAME}`, descriptors: JOBSERVER_FDS }
  const control =
    spec.jobs === undefined || spec.store !== undefined
      ? {}
      : { ...jobserverVariables(style, jobserver), NIX_BUILD_CORES: String(guestSize.cpus) }
  const inGuest: BuildSpec = {
    ...spec,
    directory: IN_GUEST.disk,
    env: { ...control, ...(spec.network ? withGuestProxies(spec.env) : spec.env) },
    image: spec.image && {
      layers: spec.image.layers.map((layer, at) => share.add(`layers/${at}`, 'dir', layer)),
    },
    overlay: spec.overlay && share.add('overlay', 'dir', spec.overlay),
    isInMemory: false,
    devices: [],
    // The launcher serves the credentials from its own sandbox, so they are never on disk.
    credentials: undefined,
  }
  const places = sandboxMountsOf(layout, inGuest, IN_GUEST.control).map((place, at) =>
    placeInGuest(share, place, at),
  )
  for (const [at, [name, content]] of Object.entries(spec.store?.files ?? {}).entries())
    places.push({
      kind: 'copy',
      from: share.write(`file-${at}`, content),
      at: join(spec.cwd, name),
    })
  // A build that is root has the guest's own /sys.
  const needsCpus =
    spec.image !== undefined && spec.store === undefined && spec.guest?.isRoot !== true
  for (const [path, content] of Object.entries(needsCpus ? guestCpuFiles(guestSize.cpus) : {}))
    places.push({
      kind: 'copy',
      from: share.write(`cpus-${basename(path)}`, content),
      at: `/sys/${path}`,
    })
  const inherited = style === 'descriptors' ? jobserver.path : undefined
  const words = ['parent', '1', ...encodeSandboxSpec(layout, inGuest, { places, inherited }), '']
  share.write('job', words.join('\0'))
  const keeps = Number(spec.guest?.keepsFailed === true)
  share.write(
    'limits',
    `memory ${spec.memoryLimitBytes ?? 0} disk ${disk.limitBytes} jobs ${guestSize.cpus} keep ${keeps}`,
  )
  return share
}

/** Rewrites proxies on the host's loopback to the address that the host has in the guest. */
function withGuestProxies(env: BuildSpec['env']): BuildSpec['env'] {
  const seen = (name: string, value: string): string =>
    PROXY_VARIABLE.test(name) ? value.replace(LOOPBACK_HOST, HOST_ADDRESS) : value
  return Object.fromEntries(Object.entries(env).map(([name, value]) => [name, seen(name, value)]))
}

function placeInGuest(share: Share, place: SandboxMount, at: number): SandboxMount {
  const { kind, from } = place
  if (kind === 'link' || kind === 'dev' || kind === 'rw' || from === IN_GUEST.control) return place
  if (place.at === RESOLVER) return { ...place, from: share.write('resolv.conf', GUEST_RESOLVER) }
  return { ...place, from: share.add(`places/${at}`, kind === 'dir' ? 'dir' : 'file', from) }
}

/** Collects the files that are shared with the guest. Both methods return the path in the guest. */
class Share implements GuestJob {
  readonly inputs: BuildInput[] = []
  readonly files = new Map<string, string>()

  add(name: string, kind: 'dir' | 'file', hostPath: string): string {
    this.inputs.push({ path: `${LAUNCHER_PATHS.share}/${name}`, source: { kind, hostPath } })
    return `${IN_GUEST.share}/${name}`
  }

  write(name: string, content: string): string {
    this.files.set(name, content)
    return `${IN_GUEST.share}/${name}`
  }
}
