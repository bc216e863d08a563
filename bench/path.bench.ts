/** What a job that does nothing costs, by process and by step, beside the released version. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { independentGraph } from './independent-graph.ts'
import { jobCosts } from './job-costs.ts'
import type { Subject } from './subject.ts'

const JOBS = 150

async function write(directory: string, round: number): Promise<string> {
  const file = join(directory, 'graph.json')
  await writeFile(file, independentGraph(JOBS, ': > "$out"', `round ${round}`))
  return file
}

export const subject: Subject = {
  name: 'path',
  run: (context) => jobCosts({ jobCount: JOBS, write }, context),
}
