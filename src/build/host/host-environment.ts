/**
 * The host's own userland as a build environment, with a fingerprint of the contents of its C library and tools. The
 * machine's other capabilities are detected in probe/.
 */
import { statSync } from 'node:fs'
import { join } from 'node:path'
import { ifThere } from '../../io/fs/if-there.ts'
import { encodeCbor } from '../../wire/codec/cbor.ts'
import { digestBytes, sha256, type Digest } from '../../wire/core/digest.ts'
import { BASE_TOOLS, type Environment, type Isolation } from '../../wire/jobs/environment.ts'
import { ToolName } from '../../wire/core/names.ts'
import type { SandboxChoice } from '../executor/executor-protocol.ts'
import { FileHashes } from '../probe/file-hashes.ts'
import { systemOfKernel } from '../probe/systems.ts'
import { readUserland } from '../probe/userland.ts'
import { buildPath, findTool } from '../../io/fs/tool-path.ts'

/** Where distributions keep the C library, the architecture's own directory first. */
const LIBC_NAME = 'libc.so.6'

/** What fingerprints call the systems that Node itself runs on. */
const ARCHES: Readonly<Record<string, string>> = { 'x86_64-linux': 'x64', 'aarch64-linux': 'arm64' }
/** Debian's names for the directories of one system. */
const MULTIARCH: Readonly<Record<string, string>> = {
  'i686-linux': 'i386-linux-gnu',
  'armv7l-linux': 'arm-linux-gnueabihf',
}

export interface HostEnvironment {
  /** Without `tools` and `features`, which the node adds. Weakest isolation first. */
  readonly environments: readonly Environment[]
  /** sha256 of the program that a build finds under this name in `path`, or in its default PATH; null for none. */
  probeTool(name: string, path?: string): Promise<Digest | null>
}

/** The same, which can be looked at again. */
export interface OwnUserland extends HostEnvironment {
  /** Whether packages may have been changed since this was asked last. Takes a few µs. */
  hasNews(): boolean
  /** After packages were changed; costs little where none were. */
  look(): Promise<void>
}

type Walls = Pick<SandboxChoice, 'method'>

/**
 * Reads the machine. `directory` is the data directory, for the digests of files that did not change. The programs are
 * hashed while `sandbox` is still being tried.
 */
export async function openHostEnvironment(options: {
  readonly directory: string
  readonly sandbox: Walls | Promise<Walls>
}): Promise<OwnUserland> {
  const hashes = new FileHashes(join(options.directory, 'file-hashes.json'))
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
  let places = timesOf(placesOfPackages())
  return {
    hasNews() {
      const before = places
      places = timesOf(placesOfPackages())
      return places !== before
    },
    get environments() {
      return environments
    },
    probeTool: async (name, path) => (await hashes.digestsOf([toolPath(name, path)]))[0] ?? null,
    look,
  }
}

const toolPath = (name: string, path = buildPath()): string | undefined =>
  findTool(ToolName.parse(name), path)

/** Where packages put programs and what those need. */
const placesOfPackages = (): string[] => [
  ...buildPath().split(':'),
  '/etc/alternatives',
  ...libraryDirectories(systemOfKernel()),
]

/** Another text once a file of these directories was put, replaced or removed, or a path leads to another directory. */
export function timesOf(directories: readonly string[]): string {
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
  hashes: FileHashes,
): Promise<Digest> {
  const libcPath = libraryDirectories(system)
    .map((directory) => join(directory, LIBC_NAME))
    .find((path) => ifThere(() => statSync(path).isFile()))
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
