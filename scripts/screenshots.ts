/**
 * `npm run screenshots` generates the images of docs/dashboard.md with Chromium. A local mesh builds LevelDB with make,
 * as a graph, and with a compile error.
 */
import { appendFile, cp, mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { chromium, type Page } from 'playwright-core'
import { z } from 'zod'
import { sourcesDirectory } from '../examples/leveldb/steps.ts'
import { RequestView } from '../src/wire/api/api.ts'
import { interruptSignal, lastJson, openCluster, until, type Daemon } from './cluster.ts'

const ROOT = join(import.meta.dirname, '..')
const PICTURES = join(ROOT, 'docs/images')
const SIZE = { width: 1180, height: 860 }
const MAKEFILE = `CXXFLAGS = -std=c++11 -I. -Iinclude -DLEVELDB_PLATFORM_POSIX -DOS_LINUX
SOURCES = $(filter-out %_test.cc util/test% util/env_win%,$(wildcard table/*.cc util/*.cc))
all: $(SOURCES:.cc=.o)
util/crc32c.o: CXXFLAGS += -march=native
`
const Link = z.object({ url: z.string() })

await using cluster = await openCluster('mesh-pictures', { signal: interruptSignal() })
const root = await cluster.start({ name: 'root', role: 'root,store' })
const workers = ['forge-1', 'forge-2', 'forge-3']
await Promise.all(
  workers.map((name) =>
    cluster.start({ name, role: 'worker,store', cpus: 1, parents: [root], listen: 'none' }),
  ),
)
await until('the machines', async () => {
  const { stdout } = await cluster.mesh(root, ['nodes'])
  return workers.every((name) => stdout.includes(`${name}  ready`)) ? true : undefined
})

const sources = join(cluster.directory, 'sources')
await cp(sourcesDirectory(), sources, { recursive: true })
const env = { LEVELDB_SOURCES: sources }
const graph = join(ROOT, 'examples/leveldb/graph.ts')
const build = (daemon: Daemon, ...more: readonly string[]) =>
  cluster.mesh(daemon, ['submit', graph, '--progress', 'quiet', ...more], { env })

const project = join(cluster.directory, 'leveldb')
await cp(join(sources, 'leveldb/leveldb-1.20'), project, { recursive: true })
await writeFile(join(project, 'Makefile'), MAKEFILE)
async function make(): Promise<void> {
  const { code, stderr } = await cluster.mesh(root, ['make', '-j', '--always-make'], {
    cwd: project,
    env: { MESH_CC_CACHE: join(cluster.directory, 'cc') },
  })
  if (code !== 0) throw new Error(`mesh make failed:\n${stderr}`)
}
await make()
for (const file of ['table/format.h', 'util/hash.h', 'util/arena.cc'])
  await appendFile(join(project, file), '// changed\n')
await make()
const [made] = z
  .array(RequestView)
  .parse(JSON.parse((await cluster.mesh(root, ['requests', '--json'])).stdout))

await build(root, '--detach')
await build(root, '-o', join(cluster.directory, 'result'))
await appendFile(
  join(sources, 'leveldb/leveldb-1.20/util/hash.cc'),
  'namespace leveldb { int HashVersion() { return verison; } }\n',
)
await build(root, '--keep-going')

const { stdout } = await cluster.mesh(root, ['requests', '--state', 'failed', '--json'])
const [failed] = z.array(RequestView).parse(JSON.parse(stdout))
const { url } = Link.parse(lastJson(await cluster.mesh(root, ['dashboard', '--json'])))
const browser = await chromium.launch({
  executablePath: '/usr/bin/chromium',
  args: ['--no-sandbox'],
})
try {
  await mkdir(PICTURES, { recursive: true })
  const page = await browser.newPage({ viewport: SIZE })
  await page.goto(url)
  await page.waitForURL((to) => to.pathname !== '/login')
  await picture(page, '/', 'Machine activity', 'overview')
  await picture(page, `/requests/${failed?.id}`, 'Timeline', 'request')
  await picture(page, `/requests/${made?.id}`, 'Slowest files', 'build')
  await page.emulateMedia({ colorScheme: 'dark' })
  await picture(page, `/jobs/${failed?.failures[0]?.job}`, 'First error', 'job')
} finally {
  await browser.close()
}

async function picture(page: Page, path: string, text: string, name: string): Promise<void> {
  await page.goto(new URL(path, url).href)
  await page.getByText(text).first().waitFor()
  if (text === 'First error') await page.getByText(text).click()
  // Charts are drawn a few frames after their data arrives.
  await page.waitForTimeout(1_500)
  await page.screenshot({ path: join(PICTURES, `${name}.png`) })
  console.log(`docs/images/${name}.png`)
}
