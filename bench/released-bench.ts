/** Runs a subject of the released version's own benches, out of the history of this checkout. */
import { mkdtemp, rm, symlink } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { run } from '../scripts/cluster.ts'
import { RELEASED_COMMIT } from '../scripts/released-commit.ts'
import { readFigures } from './report.ts'
import type { Context, Figures } from './subject.ts'

const ROOT = join(import.meta.dirname, '..')

/** Empty in a checkout without that commit. */
export async function releasedFigures(
  name: string,
  { log, scale, signal }: Context,
): Promise<Figures> {
  const cwd = await mkdtemp(join(tmpdir(), 'mesh-released-'))
  try {
    const archive = ['archive', '--output', join(cwd, 'sources.tar'), RELEASED_COMMIT]
    if ((await run('git', archive, { cwd: ROOT }, signal)).code !== 0) {
      log(`this checkout lacks commit ${RELEASED_COMMIT}, so the figures have no peer`)
      return {}
    }
    await run('tar', ['-xf', 'sources.tar'], { cwd }, signal)
    await symlink(join(ROOT, 'node_modules'), join(cwd, 'node_modules'))
    log('the released version is measured')
    const args = ['bench/run.ts', name, ...(scale === 'long' ? ['--long'] : [])]
    const { code, stderr } = await run(process.execPath, args, { cwd }, signal)
    if (code !== 0) throw new Error(`the released version's bench ended with ${code}: ${stderr}`)
    return readFigures(scale === 'long' ? `${name}.long` : name, join(cwd, 'bench/results'))
  } finally {
    await rm(cwd, { recursive: true, force: true })
  }
}
