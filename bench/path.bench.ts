/** What a job that does nothing costs, by process and by step, beside the released version and the sandbox alone. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { independentGraph } from './independent-graph.ts'
import { jobCosts } from './job-costs.ts'
import { openSandboxLoop } from './sandbox-loop.ts'
import type { Subject } from './subject.ts'

const JOBS = 150
const COMMAND = ': > "$out"'

async function write(directory: string, round: number): Promise<string> {
  const file = join(directory, 'graph.json')
  await writeFile(file, independentGraph(JOBS, COMMAND, `round ${round}`))
  return file
}

export const subject: Subject = {
  name: 'path',
  async run(context) {
    await using loop = await openSandboxLoop()
    const bare = loop && ((): Promise<number> => loop.run(JOBS, COMMAND))
    return await jobCosts({ jobCount: JOBS, write, bare }, context)
  },
}
