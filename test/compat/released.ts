/** Fixtures made by `scripts/released.ts`: the program of the last release, and the data of each release. */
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

export const LAST_RELEASE = RELEASED_COMMIT.slice(0, 7)

/** Returns the directory of the last release's `mesh` and `mesh-node`. */
export async function releasedPrograms(): Promise<string> {
  const packed = readFileSync(join(FIXTURES, `program-${LAST_RELEASE}.tar.br`))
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
export const releasesWith = (kind: 'data' | 'services' | 'builds'): string[] =>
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
  /** Since 0.8: what the client has printed about the set `nightly`. */
  set: z.object({ history: z.unknown(), packages: z.unknown() }).optional(),
  /** Since 0.8: a request whose source only the store has. */
  waiting: z.string().optional(),
})
export type Services = z.infer<typeof Services>

/** Unpacks the files of `scripts/released-services.ts`, and returns the cache token and the ids of the stored objects. */
export function unpackServices(release: string, directory: string): Services {
  unpack(readFileSync(join(FIXTURES, `services-${release}.tar.br`)), directory)
  return Services.parse(JSON.parse(readFileSync(join(directory, 'told.json'), 'utf8')))
}

const StorePath = z.object({ path: z.string(), hash: z.string() })
const Builds = z.object({
  built: StorePath,
  uploaded: StorePath,
  /** Since 0.8: what `mesh why` has told the member `laptop` about its private paths. */
  privately: z.array(z.looseObject({ path: z.string() })).optional(),
  invocation: z.string(),
  requests: z.array(z.object({ id: z.string(), name: z.string(), state: z.string(), counts: Row })),
})

/** Unpacks the nodes of `freeze.ts`, and returns what they had served and listed. */
export function unpackBuilds(release: string, directory: string): z.infer<typeof Builds> {
  unpack(readFileSync(join(FIXTURES, `builds-${release}.tar.br`)), directory)
  return Builds.parse(JSON.parse(readFileSync(join(directory, 'told.json'), 'utf8')))
}
