/**
 * The file system that a hermetic build sees, as a list of mounts and links that each sandbox method translates into
 * its own arguments.
 */
import {
  accessSync,
  chmodSync,
  existsSync,
  lstatSync,
  mkdirSync,
  readFileSync,
  readlinkSync,
  realpathSync,
  renameSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { ifThere } from '../../io/fs/if-there.ts'
import { STORES, type StoreDirectory } from '../../nix/store-path.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { settingsOfTools } from '../host/settings-of-tools.ts'
import { shellFor } from './store-shell.ts'
import { systemProfile } from '../../io/fs/tool-path.ts'

/** In the order in which they are made, links last: then no mount can go through a link. */
export interface SandboxMount {
  /**
   * `copy` is a small file, which a build in an image may change. `default` is the same, unless the image has something
   * there.
   */
  readonly kind: 'dir' | 'file' | 'copy' | 'default' | 'rw' | 'dev' | 'link'
  /** Path on the host; for a link its target. */
  readonly from: string
  /** Path in the sandbox. */
  readonly at: string
}

/** The host's half of the layout, found out once. */
export interface HostLayout {
  /** An empty directory to mount the new root on. */
  readonly root: string
  readonly tools: readonly SandboxMount[]
  /** Files in /etc of the sandbox, most of them generated. */
  readonly etc: readonly SandboxMount[]
  readonly devices: readonly SandboxMount[]
  /** The same for builds of Nix and Guix. */
  readonly storeEtc: Readonly<Record<StoreDirectory, readonly SandboxMount[]>>
  /** What only a build with network sees. */
  readonly network: readonly SandboxMount[]
  /** Who builds are outside of their user namespace: an unprivileged identity of its own when we are root. */
  readonly uid: number
  readonly gid: number
}

/** The identity of builds in their sandbox. */
export const INNER_ID = 1000
/** Identities for builds of a daemon that is root, best first: one that nothing else uses, and `nobody`. */
const OUTER_IDS = [0x35000000, 65534] as const

/** The groups of builds of Nix and Guix in their sandbox. */
export const STORE_GROUPS: Readonly<Record<StoreDirectory, number>> = {
  '/nix/store': 100,
  '/gnu/store': INNER_ID,
}

const TOOLS = [
  '/usr',
  '/bin',
  '/sbin',
  '/lib',
  '/lib32',
  '/lib64',
  '/libx32',
  '/etc/alternatives',
  '/etc/ld.so.cache',
]
/** A file of this size is copied in less time than it is mounted. */
const COPIED_BYTES_MAX = 64 * 1024
const DEVICES = ['null', 'zero', 'full', 'random', 'urandom']
/** Files with the names of ports and protocols, which programs look up for loopback connections as well. */
const NAMES = ['/etc/services', '/etc/protocols']
const NETWORK = [
  '/etc/resolv.conf',
  '/etc/ssl/certs',
  '/etc/pki/tls/certs',
  '/etc/pki/ca-trust',
  '/etc/ca-certificates',
]
const ETC = {
  passwd: `root:x:0:0:root:/build/home:/bin/sh\nbuild:x:${INNER_ID}:${INNER_ID}:build:/build/home:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n`,
  group: `root:x:0:\nbuild:x:${INNER_ID}:\nnogroup:x:65534:\n`,
  hosts: '127.0.0.1 localhost mesh\n::1 localhost\n',
  'nsswitch.conf':
    'passwd: files\ngroup: files\nshadow: files\nhosts: files dns\nservices: files\nprotocols: files\n',
} as const
const STORE_HOSTS = '127.0.0.1 localhost\n::1 localhost\n'
const NOBODY = 'nobody:x:65534:65534:Nobody:/:/noshell\n'
/** Files of /etc, byte for byte as the daemons of Nix and Guix write them for their builders. */
const STORE_ETC: Readonly<Record<StoreDirectory, Readonly<Record<string, string>>>> = {
  '/nix/store': {
    passwd: `root:x:0:0:Nix build user:/build:/noshell\nnixbld:x:${INNER_ID}:${STORE_GROUPS['/nix/store']}:Nix build user:/build:/noshell\n${NOBODY}`,
    group: `root:x:0:\nnixbld:!:${STORE_GROUPS['/nix/store']}:\nnogroup:x:65534:\n`,
    hosts: STORE_HOSTS,
  },
  '/gnu/store': {
    passwd: `nixbld:x:${INNER_ID}:${STORE_GROUPS['/gnu/store']}:Nix build user:/:/noshell\n${NOBODY}`,
    group: `nixbld:!:${STORE_GROUPS['/gnu/store']}:\n`,
    hosts: STORE_HOSTS,
  },
}
/** The directory in which a build is told things while it runs. Without a jobserver it is that of the attempt. */
export const CONTROL = 'control'
/** Directories of an attempt that its build may write. */
export const WRITABLE = ['work', 'out', 'home', 'tmp'] as const
/** Directory of an attempt for what its build changes in its image. */
export const CHANGES = 'changes'
/** Directory of an attempt that overlayfs needs for `BuildSpec.overlay`. */
export const OVERLAY_SCRATCH = 'overlay'

/** Looks at the host and writes the made-up files of /etc below `directory`. */
export function readHostLayout(directory: string): HostLayout {
  const root = join(directory, 'root')
  mkdirSync(root, { recursive: true })
  const made = writeEtc(directory, 'etc', ETC)
  const storeEtc = {
    '/nix/store': writeEtc(directory, 'nix-etc', STORE_ETC['/nix/store']),
    '/gnu/store': writeEtc(directory, 'guix-etc', STORE_ETC['/gnu/store']),
  }
  made.push(...nameMounts())
  const tools = toolMounts()
  const devices = DEVICES.map((name) => deviceAt(`/dev/${name}`))
  const network: SandboxMount[] = []
  // No build can change these, not even one in an image.
  for (const path of NETWORK) network.push(...hostTarget(path, 'file'))
  return { root, tools, etc: made, storeEtc, devices, network, ...outerIds() }
}

/** All files of the host that every build without an image sees. */
export const hostMounts = (): SandboxMount[] => [...nameMounts(), ...toolMounts()]

const nameMounts = (): SandboxMount[] => NAMES.flatMap((path) => hostTarget(path))

function toolMounts(): SandboxMount[] {
  const profile = systemProfile()
  return [
    ...(profile === undefined ? TOOLS.flatMap((path) => hostPlace(path)) : profilePlaces(profile)),
    ...settingsOfTools().flatMap((path) => hostTarget(path)),
  ]
}

function writeEtc(
  directory: string,
  place: string,
  files: Readonly<Record<string, string>>,
): SandboxMount[] {
  mkdirSync(join(directory, place), { recursive: true, mode: 0o755 })
  return Object.entries(files).map(([name, content]) => {
    const from = join(directory, place, name)
    if (ifThere(() => readFileSync(from, 'utf8')) !== content) {
      // By rename: a build that is starting may read the old file.
      const draft = join(directory, `etc-${process.pid}`)
      writeFileSync(draft, content)
      chmodSync(draft, 0o644) // the umask may have removed bits
      renameSync(draft, from)
    }
    return { kind: 'copy', from, at: `/etc/${name}` }
  })
}

/** Every place of one build, in order. `control` is its control directory, where that is not in its attempt. */
export function placesOf(layout: HostLayout, spec: BuildSpec, control?: string): SandboxMount[] {
  return linksLast([...commonPlacesOf(layout, spec), ...ownPlacesOf(layout, spec, control)])
}

/** The places that a build has in common with others of its kind, in order. */
export function commonPlacesOf(layout: HostLayout, spec: BuildSpec): SandboxMount[] {
  const places: SandboxMount[] = []
  if (spec.store !== undefined) {
    places.push(...layout.storeEtc[spec.store.directory], deviceAt('/dev/tty'))
    if (spec.store.directory === '/nix/store') places.push(...shellFor(spec.argv[0] ?? ''))
  } else if (spec.image === undefined) places.push(...layout.etc, ...layout.tools)
  else places.push(...layout.etc.map(besideImage))
  places.push(...layout.devices)
  for (const path of spec.devices ?? []) places.push(deviceAt(path))
  if (spec.network) places.push(...layout.network)
  places.push(
    ...(spec.image === undefined ? [VAR_TMP] : []),
    { kind: 'link', from: 'pts/ptmx', at: '/dev/ptmx' },
    { kind: 'link', from: '/proc/self/fd', at: '/dev/fd' },
    { kind: 'link', from: '/proc/self/fd/0', at: '/dev/stdin' },
    { kind: 'link', from: '/proc/self/fd/1', at: '/dev/stdout' },
    { kind: 'link', from: '/proc/self/fd/2', at: '/dev/stderr' },
  )
  return linksLast(places)
}

/** The directories and inputs of one build, in order. */
export function ownPlacesOf(
  layout: HostLayout,
  spec: BuildSpec,
  control: string | undefined,
): SandboxMount[] {
  const places = writablePlaces(layout, spec)
  if (spec.jobs !== undefined && spec.store === undefined)
    places.push({
      kind: 'dir',
      from: control ?? join(spec.directory, CONTROL),
      at: `/build/${CONTROL}`,
    })
  for (const { path, source } of spec.inputs)
    places.push(
      source.kind === 'symlink'
        ? { kind: 'link', from: source.target, at: path }
        : { kind: source.kind, from: source.hostPath, at: path },
    )
  return linksLast(places)
}

const linksLast = (places: readonly SandboxMount[]): SandboxMount[] => [
  ...places.filter((place) => place.kind !== 'link'),
  ...places.filter((place) => place.kind === 'link'),
]

/** For a build in memory, new-root.c makes the directories in the tmpfs that it mounts at `root`. */
function writablePlaces(
  { root }: HostLayout,
  { cwd, directory, store, isInMemory = false }: BuildSpec,
): SandboxMount[] {
  const place = (name: (typeof WRITABLE)[number], at: string): SandboxMount => ({
    kind: 'rw',
    from: `${isInMemory && name !== 'out' ? root : directory}/${name}`,
    at,
  })
  return store === undefined
    ? [...WRITABLE.map((name) => place(name, `/build/${name}`)), place('tmp', '/tmp')]
    : [place('tmp', '/tmp'), place('work', cwd), place('out', store.directory)]
}

/** An image has its own; the build may write in it. */
const VAR_TMP: SandboxMount = { kind: 'link', from: '/tmp', at: '/var/tmp' }

const deviceAt = (path: string): SandboxMount => ({ kind: 'dev', from: path, at: path })

/** Names of hosts are those of the sandbox; of users and groups an image may have its own. */
const besideImage = (place: SandboxMount): SandboxMount => ({
  ...place,
  kind: place.at === '/etc/hosts' ? 'copy' : 'default',
})

/** NixOS and Guix System have all programs in a store; builds find those of the system where others have theirs. */
function profilePlaces(profile: string): SandboxMount[] {
  const stores: SandboxMount[] = []
  for (const path of STORES) stores.push(...hostPlace(path))
  return [
    { kind: 'dir', from: realpathSync(profile), at: '/usr' },
    { kind: 'link', from: 'usr/bin', at: '/bin' },
    ...stores,
  ]
}

function hostPlace(path: string): SandboxMount[] {
  const found = ifThere(() => lstatSync(path))
  if (found === undefined) return []
  if (found.isSymbolicLink()) return [{ kind: 'link', from: readlinkSync(path), at: path }]
  accessSync(path)
  return [{ kind: found.isDirectory() ? 'dir' : 'file', from: path, at: path }]
}

/**
 * The target of a symbolic link in /etc, which is mounted in the place of the link: the link would dangle in the
 * sandbox.
 */
function hostTarget(path: string, small: 'copy' | 'file' = 'copy'): SandboxMount[] {
  if (!existsSync(path)) return []
  const from = realpathSync(path)
  const found = statSync(from)
  const ofFile = found.size <= COPIED_BYTES_MAX ? small : 'file'
  return [{ kind: found.isDirectory() ? 'dir' : ofFile, from, at: path }]
}

/** Where this process is root, an identity without rights that the current user namespace knows. */
export function outerIds(): { uid: number; gid: number } {
  const uid = process.geteuid?.() ?? 0
  const gid = process.getegid?.() ?? 0
  if (uid !== 0) return { uid, gid }
  const outer = OUTER_IDS.find(
    (id) => isMapped('/proc/self/uid_map', id) && isMapped('/proc/self/gid_map', id),
  )
  return outer === undefined ? { uid, gid } : { uid: outer, gid: outer }
}

function isMapped(file: string, id: number): boolean {
  return readFileSync(file, 'utf8')
    .split('\n')
    .some((line) => {
      const [first = Number.NaN, , count = 0] = line.trim().split(/\s+/).map(Number)
      return id >= first && id < first + count
    })
}
