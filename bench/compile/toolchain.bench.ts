/**
 * The first compile of a laptop behind NAT, on links of 20 Mbit/s, with a root, a store node and two new workers. Bytes are
 * counted at the laptop's link, with headers, until the link is quiet again. Needs root and gcc.
 */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { openCluster, run, until, type Daemon } from '../../scripts/cluster.ts'
import { openLan } from '../../scripts/lan.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { WITHOUT_COMPILER } from '../../test/support/without-compiler.ts'
import {
  figure,
  IS_SMALLEST,
  sized,
  timed,
  type Context,
  type Figures,
  type Subject,
} from '../subject.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'

const [ROOT, STORE, LAPTOP, ...WORKERS] = [0, 1, 2, 3, 4] as const
const SOURCE = '#include <stdio.h>\n#include <stdlib.h>\nint main(void) { return puts("hello"); }\n'

const blobBytesIn = (directory: string): number =>
  readdirSync(directory, { recursive: true, encoding: 'utf8' })
    .filter((path) => /\/[0-9a-f]{64}$/.test(path))
    .reduce((sum, path) => sum + statSync(join(directory, path)).size, 0)

async function measure(
  name: string,
  around: readonly string[],
  { signal, log }: Context,
): Promise<Figures> {
  using lan = openLan({ hosts: 3 + WORKERS.length, mbitPerS: sized(20, 1000) })
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const { directory: cwd } = cluster
  lan.hide(LAPTOP)
  const root = await startRoot(cluster, { name: 'root', role: 'root', within: lan.at(ROOT) })
  const start = (host: number, role: string): Promise<Daemon> =>
    joinHost(cluster, root, {
      name: `host-${host}`,
      role,
      within: [...lan.at(host), ...(role === 'worker' ? around : [])],
    })
  await start(STORE, 'store')
  for (const host of WORKERS.slice(0, sized(2, 1))) await start(host, 'worker')
  const laptop = await start(LAPTOP, 'client')
  const sentWhenQuiet = (): Promise<number> =>
    until('the link of the laptop to be quiet', async () => {
      const bytes = lan.sentBytes(LAPTOP)
      await delay(sized(3_000, 100))
      return lan.sentBytes(LAPTOP) - bytes < 20_000 ? bytes : undefined
    })
  writeFileSync(join(cwd, 'a.c'), SOURCE)
  const env = {
    MESH_SOCKET: laptop.file.socket,
    MESH_CC_CACHE: join(cwd, 'cache'),
    MESH_CC_FALLBACK: '0',
  }
  const before = await sentWhenQuiet()
  const ms = await timed(async () => {
    const { code, stderr } = await run(MESH, ['cc', 'gcc', '-c', 'a.c'], { cwd, env }, signal)
    if (code !== 0) throw new Error(`mesh cc ended with ${code}: ${stderr}`)
  })
  const sentBytes = (await sentWhenQuiet()) - before
  log(`${name}: ${sentBytes} bytes in ${Math.round(ms)} ms`)
  execFileSync('gcc', ['-c', 'a.c', '-o', 'local.o'], { cwd })
  if (!readFileSync(join(cwd, 'a.o')).equals(readFileSync(join(cwd, 'local.o'))))
    throw new Error('the object differs from that of a local compile')
  const toolchainBytes = blobBytesIn(join(cwd, laptop.name, 'store'))
  return {
    'size of the toolchain': figure(toolchainBytes / 1e6, 'MB'),
    [`${name}: sent`]: figure(sentBytes / 1e6, 'MB'),
    [`${name}: share`]: figure(sentBytes / toolchainBytes, 'x the toolchain'),
    [`${name}: time`]: figure(ms / 1000, 's'),
  }
}

export const subject: Subject = {
  name: 'toolchain',
  run: async (context) => ({
    ...(await measure('workers with the same compiler', [], context)),
    ...(!IS_SMALLEST && (await measure('workers without a compiler', WITHOUT_COMPILER, context))),
  }),
}
