/**
 * A mirror node beside nginx's proxy_cache, in front of the same static origin on loopback. Each server is confined to
 * the first CPU; the origin and the clients have the last. Both servers run through all rounds, in alternating order,
 * and every round has new blobs. A first round warms them up and does not count.
 */
import { randomBytes } from 'node:crypto'
import { mkdir, rm, writeFile } from 'node:fs/promises'
import { availableParallelism } from 'node:os'
import { dirname, join } from 'node:path'
import { run, type Cluster } from '../../scripts/cluster.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { startNginx } from '../support/nginx.ts'
import { compared, pairedMediansOf, sized, timed, type Context, type Figures } from '../subject.ts'

const ROUNDS = sized(3, 1)
const SMALL = { count: sized(3_000, 4), hotCount: sized(1_000, 2), sizeBytes: 20_000 }
const LARGE_MIB = sized(256, 1)
const LARGE_READERS = 4
const ON_SERVER_CPU = ['taskset', '-c', '0']
const ON_CLIENT_CPU = ['taskset', '-c', String(availableParallelism() - 1)]

const ROWS = [
  ['smallHits', 'hits of 20 kB', '/s'],
  ['smallMisses', 'misses of 20 kB', '/s'],
  ['largeHits', `a hit of ${LARGE_MIB} MiB, ${LARGE_READERS} readers`, 'MiB/s'],
  ['largeMiss', `a miss of ${LARGE_MIB} MiB`, 'MiB/s'],
] as const
type Rates = Readonly<Record<(typeof ROWS)[number][0], number>>

/** URL paths of a round's blobs. */
interface Blobs {
  readonly small: readonly string[]
  readonly large: string
}

async function client(...command: readonly string[]): Promise<string> {
  const [program = '', ...args] = [...ON_CLIENT_CPU, ...command]
  const { code, stdout, stderr } = await run(program, args)
  if (code !== 0) throw new Error(`${command[0]} ended with ${code}: ${stderr}`)
  return stdout
}

async function addBlobs(directory: string): Promise<Blobs> {
  const add = async (sizeBytes: number): Promise<string> => {
    const bytes = randomBytes(sizeBytes)
    const digest = sha256(bytes)
    const path = `/cas/sha256/${digest.slice(0, 2)}/${digest}`
    await mkdir(dirname(join(directory, path)), { recursive: true })
    await writeFile(join(directory, path), bytes)
    return path
  }
  await rm(join(directory, 'cas'), { recursive: true, force: true })
  const small: string[] = []
  while (small.length < SMALL.count) small.push(await add(SMALL.sizeBytes))
  return { small, large: await add(LARGE_MIB * 2 ** 20) }
}

async function hitsPerSecond(
  url: string,
  paths: readonly string[],
  script: string,
): Promise<number> {
  await writeFile(
    script,
    `local all = {${paths.map((path) => `"${path}"`).join(',')}}
    init = function() for at, path in ipairs(all) do all[at] = wrk.format(nil, path) end end
    request = function() return all[math.random(#all)] end`,
  )
  const text = await client('wrk', '-t1', '-c64', sized('-d3s', '-d1s'), '-s', script, url)
  if (text.includes('Non-2xx')) throw new Error(`not all requests were hits:\n${text}`)
  return Number(/Requests\/sec:\s*([\d.]+)/.exec(text)?.[1])
}

/** Downloads each URL once, and returns the seconds. Throws unless `sizeBytes` have arrived for each. */
async function download(urls: readonly string[], sizeBytes: number, list: string): Promise<number> {
  await writeFile(list, urls.map((url) => `url = "${url}"\noutput = "/dev/null"\n`).join(''))
  const parallel = ['--parallel', '--parallel-immediate', '--parallel-max', '16']
  let sizes = ''
  const ms = await timed(async () => {
    sizes = await client('curl', '-fsS', ...parallel, '-w', '%{size_download} ', '-K', list)
  })
  if (sizes !== `${sizeBytes} `.repeat(urls.length)) throw new Error('a download was incomplete')
  return ms / 1000
}

async function measure(url: string, { small, large }: Blobs, scratch: string): Promise<Rates> {
  const urls = small.map((path) => url + path)
  const mibPerSecond = async (readers: number): Promise<number> =>
    (readers * LARGE_MIB) /
    (await download(
      Array.from({ length: readers }, () => url + large),
      LARGE_MIB * 2 ** 20,
      scratch,
    ))
  return {
    smallMisses: urls.length / (await download(urls, SMALL.sizeBytes, scratch)),
    smallHits: await hitsPerSecond(url, small.slice(0, SMALL.hotCount), scratch),
    largeMiss: await mibPerSecond(1),
    largeHits: await mibPerSecond(LARGE_READERS),
  }
}

export async function besideNginx(
  cluster: Cluster,
  program: string,
  log: Context['log'],
): Promise<Figures> {
  const at = (name: string): string => join(cluster.directory, name)
  await using origin = await startNginx({
    program,
    directory: at('static-origin'),
    scratch: at('origin-nginx'),
    within: ON_CLIENT_CPU,
  })
  await using nginx = await startNginx({
    program,
    directory: at('proxy-cache'),
    scratch: at('proxy-nginx'),
    upstream: new URL(origin.url).host,
    within: ON_SERVER_CPU,
  })
  const node = await cluster.start({
    name: 'beside-nginx',
    role: 'mirror',
    args: ['--mirror', origin.url],
    within: ON_SERVER_CPU,
  })
  const rounds: Figures[] = []
  for (let round = 0; round <= ROUNDS; round++) {
    const blobs = await addBlobs(at('static-origin'))
    const ratesOf = async (name: string, url: string): Promise<Rates> => {
      // Otherwise a server would pay for writing out the files of the one before it.
      await client('sync', '--file-system', cluster.directory)
      const rates = await measure(url, blobs, at('requests'))
      log(`round ${round}, ${name}: ${ROWS.map(([row]) => Math.round(rates[row])).join(', ')}`)
      return rates
    }
    const early = round % 2 === 1 ? await ratesOf('nginx', nginx.url) : undefined
    const ours = await ratesOf('mesh', node.file.http)
    const peer = early ?? (await ratesOf('nginx', nginx.url))
    const rows = ROWS.map(
      ([row, name, unit]) => [name, compared(ours[row], unit, peer[row])] as const,
    )
    if (round > 0) rounds.push(Object.fromEntries(rows))
  }
  await node.stop()
  return pairedMediansOf(rounds)
}
