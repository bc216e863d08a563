/** Adds mesh's last build to the recordings that the bench `replay` and the scheduler's tests use. */
import { globSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import * as z from 'zod'
import { readRecordings, RECORDINGS_FILE, type Recording } from '../../test/sim/build-replay.ts'
import type { Project } from './projects.ts'
import type { Tool } from './tools.ts'

const Compile = z.object({
  file: z.string(),
  cpuMs: z.number(),
  atWallMs: z.number(),
  spanMs: z.number(),
})

/** A compile that starts after all earlier ones have ended is taken to depend on them. */
export function recordBuild(
  { project, checkout }: { project: Project; checkout: string },
  { env }: Tool,
  speed: number,
): void {
  const logs = globSync(`${env['MESH_CC_CACHE']}/builds/*`).map((path) =>
    readFileSync(path, 'utf8')
      .trim()
      .split('\n')
      .flatMap((line) => Compile.safeParse(JSON.parse(line)).data ?? []),
  )
  const [compiles = []] = logs.toSorted((a, b) => (b[0]?.atWallMs ?? 0) - (a[0]?.atWallMs ?? 0))
  // The span is that of the slowed clock.
  const startOf = ({ atWallMs, spanMs }: z.infer<typeof Compile>): number =>
    atWallMs - spanMs / speed
  const stages: Recording = []
  let endMs = -Infinity
  for (const compile of compiles.toSorted((a, b) => startOf(a) - startOf(b))) {
    if (startOf(compile) > endMs) stages.push([])
    endMs = Math.max(endMs, compile.atWallMs)
    const source = resolve(checkout, project.outputs === 'out' ? 'out' : '.', compile.file)
    stages.at(-1)?.push([statSync(source).size, Math.round(compile.cpuMs)])
  }
  writeFileSync(
    RECORDINGS_FILE,
    `${JSON.stringify({ ...readRecordings(), [project.sources]: stages })}\n`,
  )
}
