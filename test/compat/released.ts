/** Fixtures made by `scripts/released.ts`: the programs of seven releases, and each release's data directories. */
import { spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { mkdirSync, readdirSync, readFileSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { brotliDecompressSync } from 'node:zlib'
import { z } from 'zod'
import { RELEASED_COMMIT } from '../../scripts/released-commit.ts'
import { installation } from '../support/programs.ts'

const Row = z.looseObject({})
/** The released client's `--json` output, recorded before the daemons stopped. */
const Told = z.object({
  good: z.looseObject({ request: z.string(), outputs: z.looseObject({}) }),
  requests: z.array(z.looseObject({ id: z.string(), state: z.string() })),
  /** Omits the certificate expiry, since a root reissues its own certificate at each start. */
  members: z.array(
    z.object({
      name: z.string(),
      peerId: z.string(),
      roles: z.array(z.string()),
      tags: z.array(z.string()),
      joinedAt: z.string(),
    }),
  ),
  secrets: z.array(Row),
  pins: z.array(Row),
})

const FIXTURES = join(import.meta.dirname, '../fixtures/released')

function unpack(packed: Buffer, directory: string): void {
  const input = brotliDecompressSync(packed)
  const { status, stderr } = spawnSync('tar', ['x', '-C', directory], { input, encoding: 'utf8' })
  if (status !== 0) throw new Error(`tar ended with ${status}: ${stderr}`)
}

const LAST_RELEASE = RELEASED_COMMIT.slice(0, 7)
/** The builders of this release keep the job count of their start, and its workers pause no compilers. */
export const RELEASE_0_6 = '66434d9'
/** This release guesses the references of Nix's sources, links equal inputs, and allows two contents of a store path. */
export const RELEASE_0_5 = '6e52ce0'
/** The workers of this release do not report their sandbox's revision, and its client sends no User-Agent. */
export const RELEASE_0_4 = 'e4b166b'
/** This release has no large graphs or optional inputs, and the files of its images are read-only. */
export const RELEASE_0_3 = '8b9dd33'
/** This release has no offers of blobs, tunnels or verified copies, and its workers have no tracer. */
export const RELEASE_0_2 = 'f966cd3'
/** The releases whose nodes work in one mesh with this version. */
export const SUPPORTED_RELEASES: readonly string[] = [
  RELEASE_0_2,
  RELEASE_0_3,
  RELEASE_0_4,
  RELEASE_0_5,
  LAST_RELEASE,
]
/** This release has no slots, hand-over, replicated results or build events. */
export const RELEASE_0_1 = 'bb48960'
/** This release has no open requests, named caches, registries, buckets, virtual machines or standby roots. */
export const OLDER_RELEASE = '2ed2e75'

export const olderPrograms = (): Promise<string> => releasedPrograms(OLDER_RELEASE)

/** Returns the directory of a release's `mesh` and `mesh-node`. */
export async function releasedPrograms(release: string): Promise<string> {
  const packed = readFileSync(join(FIXTURES, `program-${release}.tar.br`))
  const digest = createHash('sha256').update(packed).digest('hex').slice(0, 16)
  const home = await installation(`released-${digest}`, (directory) => {
    unpack(packed, directory)
    // Its launcher looks for Node here first.
    const bin = join(directory, `node_modules/node-linux-${process.arch}/bin`)
    mkdirSync(bin, { recursive: true })
    symlinkSync(process.execPath, join(bin, 'node'))
  })
  return join(home, 'bin')
}

/** The short commits of the releases that have this kind of fixture. */
export const releasesWith = (kind: 'data' | 'services'): string[] =>
  readdirSync(FIXTURES).flatMap((name) => new RegExp(`^${kind}-(\\w+)`).exec(name)?.[1] ?? [])

/** Unpacks a release's `root` and `w1` data directories, and returns the recorded client output. */
export function unpackData(release: string, directory: string): z.infer<typeof Told> {
  unpack(readFileSync(join(FIXTURES, `data-${release}.tar.br`)), directory)
  return Told.parse(JSON.parse(readFileSync(join(directory, 'told.json'), 'utf8')))
}

const Services = z.object({
  token: z.string(),
  built: z.object({ request: z.string() }),
  pinned: z.string(),
  image: z.string(),
})

/** Unpacks the files of `scripts/released-services.ts`, and returns the cache token and the ids of the stored objects. */
export function unpackServices(release: string, directory: string): z.infer<typeof Services> {
  unpack(readFileSync(join(FIXTURES, `services-${release}.tar.br`)), directory)
  return Services.parse(JSON.parse(readFileSync(join(directory, 'told.json'), 'utf8')))
}
