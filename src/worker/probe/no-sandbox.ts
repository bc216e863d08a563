/** Explains why a machine has no sandbox, and how its operator can fix that. */
import { existsSync, readFileSync } from 'node:fs'
import { release } from 'node:os'
import { dirname } from 'node:path'
import { fileSystemTypeOf } from '../../io/fs/disk-space.ts'
import { SANDBOX_OFF_REASON, type SandboxChoice } from '../executor/executor-protocol.ts'

/** Sysctls that forbid user namespaces: name, blocking value, working value. */
const SETTINGS = [
  ['kernel.apparmor_restrict_unprivileged_userns', '1', '0'],
  ['kernel.unprivileged_userns_clone', '0', '1'],
  ['user.max_user_namespaces', '0', '10000'],
] as const

const UNCONFINED = '--security-opt seccomp=unconfined --security-opt apparmor=unconfined'
/** Root needs capabilities. Another user gets them in a user namespace, but cannot mount /proc if parts are masked. */
const DOCKER_OPTIONS = {
  root: `--cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE ${UNCONFINED}`,
  user: `${UNCONFINED} --security-opt systempaths=unconfined`,
}
/** How the errors of seccomp filters, security modules and missing capabilities read in a trial's output. */
const REFUSAL = /not permitted|permission|not implemented/i
/** Leaves room for the remedies in the 512 characters of a machine fact. */
const REASON_CHARS_MAX = 120

/** Returns a one-line notice, or undefined if a sandbox works or is disabled on purpose. */
export function noSandboxNotice(
  { method, reasons }: Pick<SandboxChoice, 'method' | 'reasons'>,
  { isRoot = process.geteuid?.() === 0, read = readSetting, kernel = release() } = {},
): string | undefined {
  const [tried] = reasons.filter((reason) => reason !== SANDBOX_OFF_REASON)
  if (method !== 'none' || tried === undefined) return undefined
  const start = 'builds have no sandbox here, and most builds require one'
  const setting = isRoot ? undefined : SETTINGS.find(([name, closed]) => read(name) === closed)
  const oldKernel = tooOldKernel(kernel)
  if (setting === undefined && (oldKernel !== undefined || !REFUSAL.test(tried)))
    return `${start}: ${oldKernel ?? tried}; mesh-node guess-env shows what works`
  const [name, closed, open] = setting ?? SETTINGS[0]
  const step = tried.replaceAll(/^sandbox: | \(a container needs .*?\)/g, '')
  // A container on Ubuntu can need both remedies, and the first refusal hides the second.
  return [
    `${start}: ${setting === undefined ? `the system refuses to set it up (${step.slice(0, REASON_CHARS_MAX)})` : `${name} is ${closed}`}`,
    `In Docker, start the container with ${DOCKER_OPTIONS[isRoot ? 'root' : 'user']}`,
    `On ${name === SETTINGS[0][0] ? 'Ubuntu 24.04' : 'this host'}, start the node as root, or after sudo sysctl -w ${name}=${open}`,
  ].join('. ')
}

/** Returns why a node with a sandbox runs no jobs in images. `data` is its data directory. */
export function noImagesNotice(
  { method, imageProblem }: Pick<SandboxChoice, 'method' | 'imageProblem'>,
  data: string,
): string | undefined {
  if (method === 'none' || imageProblem === undefined) return undefined
  const fileSystem = unfitFileSystemOf(data)
  const why =
    fileSystem === undefined
      ? imageProblem
      : `${data} is on ${fileSystem}, which cannot hold an overlay: stop the node, move that directory to a local disk, and set node.data (--data)`
  return `no compiles, Nix builds or jobs in images run here: ${why}`
}

/** The version only explains a failed trial, since distributions backport system calls. */
const tooOldKernel = (kernel: string): string | undefined =>
  kernel.localeCompare('5.12', 'en', { numeric: true }) < 0
    ? `the sandbox helper needs Linux 5.12 or newer, and this is ${kernel}`
    : undefined

/** File systems that overlayfs refuses as its upper directory, by their numbers in linux/magic.h. */
const UNFIT_FILE_SYSTEMS = new Map([
  [0x6969, 'NFS'],
  [0xff53_4d42, 'SMB'],
  [0xfe53_4d42, 'SMB'],
  [0x00c3_6400, 'CephFS'],
  [0xf15f, 'eCryptfs'],
  [0x794c_7630, 'overlayfs'],
])

/** The directory may not exist yet. */
const unfitFileSystemOf = (path: string): string | undefined =>
  existsSync(path)
    ? UNFIT_FILE_SYSTEMS.get(fileSystemTypeOf(path))
    : unfitFileSystemOf(dirname(path))

function readSetting(name: string): string | undefined {
  try {
    return readFileSync(`/proc/sys/${name.replaceAll('.', '/')}`, 'utf8').trim()
  } catch {
    return undefined // this kernel has no such sysctl
  }
}
