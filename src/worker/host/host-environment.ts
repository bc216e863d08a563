/**
 * The host's own userland as a build environment, with a fingerprint of the contents of its C library and tools. The
 * machine's other capabilities are detected in probe/.
 */
import { statSync } from 'node:fs'
import { join } from 'node:path'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { encodeCbor } from '../../wire/codec/cbor.ts'
import { digestBytes, sha256, type Digest } from '../../wire/core/digest.ts'
import { BASE_TOOLS, type Environment, type Isolation } from '../../wire/jobs/environment.ts'
import { ToolName } from '../../wire/core/names.ts'
import type { SandboxChoice } from '../executor/executor-protocol.ts'
import { HostFileHashCache } from '../probe/file-hashes.ts'
import { systemOfKernel } from '../probe/systems.ts'
import { readUserland } from '../probe/userland.ts'
import { hostPathForBuilds, findTool } from '../../io/fs/tool-path.ts'

const LIBC_NAME = 'libc.so.6'

/** Architecture names used in fingerprints, for the systems that Node runs on. */
const ARCHES: Readonly<Record<string, string>> = { 'x86_64-linux': 'x64', 'aarch64-linux': 'arm64' }
/** Debian's multiarch directory names, by system. */
const MULTIARCH: Readonly<Record<string, string>> = {
  'i686-linux': 'i386-linux-gnu',
  'armv7l-linux': 'arm-linux-gnueabihf',
}

export interface HostEnvironment {
  /** The host's environments, weakest isolation first. The node adds `tools` and `features`. */
  readonly environments: readonly Environment[]
  /** Returns the sha256 of the program `name` in `path` (default: the build PATH), or null if not found. */
  probeTool(name: string, path?: string): Promise<Digest | null>
}

export interface RefreshableHostEnvironment extends HostEnvironment {
  /** Returns true if installed packages may have changed since the last call. Takes a few µs. */
  hasNews(): boolean
  /** Rescans the userland. Cheap if no package has changed. */
  look(): Promise<void>
}

type Walls = Pick<SandboxChoice, 'method'>

/** Fingerprints the host, concurrently with the `sandbox` probe. File hashes are cached in the data `directory`. */
export async function openHostEnvironment(options: {
  readonly directory: string
  readonly sandbox: Walls | Promise<Walls>
}): Promise<RefreshableHostEnvironment> {
  const hashes = new HostFileHashCache(join(options.directory, 'file-hashes.json'))
  let environments: readonly Environment[] = []
  const look = async (): Promise<void> => {
    const userland = readUserland()
    const system = userland.system ?? systemOfKernel()
    const { label } = userland.platform
    const base = await fingerprint({ ...userland.platform, system }, hashes)
    const { method } = await options.sandbox
    const isolations: Isolation[] = method === 'none' ? ['host'] : ['host', 'namespace']
    environments = isolations.map((isolation) => ({
      system,
      isolation,
      label,
      base,
      tools: {},
      features: [],
    }))
  }
  await look()
  let places = directoryChangeStamp(placesOfPackages())
  return {
    hasNews() {
      const before = places
      places = directoryChangeStamp(placesOfPackages())
      return places !== before
    },
    get environments() {
      return environments
    },
    probeTool: async (name, path) => (await hashes.digestsOf([toolPath(name, path)]))[0] ?? null,
    look,
  }
}

const toolPath = (name: string, path = hostPathForBuilds()): string | undefined =>
  findTool(ToolName.parse(name), path)

/** Returns the directories in which packages install programs and libraries. */
const placesOfPackages = (): string[] => [
  ...hostPathForBuilds().split(':'),
  '/etc/alternatives',
  ...libraryDirectories(systemOfKernel()),
]

/** Returns a string that changes when one of the directories is replaced or its entries change. */
export function directoryChangeStamp(directories: readonly string[]): string {
  const times = directories.map((directory) => {
    const found = statSync(directory, { throwIfNoEntry: false })
    return found === undefined ? '' : `${found.dev}:${found.ino}:${found.mtimeMs}`
  })
  return times.join()
}

const libraryDirectories = (system: string): string[] => {
  const [arch = system] = system.split('-')
  return [
    ...['/lib', '/usr/lib'].map((path) => `${path}/${MULTIARCH[system] ?? `${arch}-linux-gnu`}`),
    ...['/lib64', '/usr/lib64', '/lib', '/usr/lib'],
  ]
}

async function fingerprint(
  {
    id,
    version,
    system,
  }: { readonly id: string; readonly version: string; readonly system: string },
  hashes: HostFileHashCache,
): Promise<Digest> {
  const libcPath = libraryDirectories(system)
    .map((directory) => join(directory, LIBC_NAME))
    .find((path) => ifAccessible(() => statSync(path).isFile()))
  const digests = await hashes.digestsOf([libcPath, ...BASE_TOOLS.map((name) => toolPath(name))])
  const [libc, ...tools] = digests.map((digest) => (digest === null ? null : digestBytes(digest)))
  return sha256(
    encodeCbor({
      v: 1,
      id,
      version,
      arch: ARCHES[system] ?? system,
      libc,
      tools: BASE_TOOLS.map((name, at) => [name, tools[at]]),
    }),
  )
}
