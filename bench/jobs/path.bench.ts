/** Measures the cost of a no-op job by process and by phase, against the bare sandbox. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { independentGraph } from './independent-graph.ts'
import { jobCosts } from './job-costs.ts'
import { openSandboxLoop } from './sandbox-loop.ts'
import { sized, type Subject } from '../subject.ts'

/** In the quick run, most daemon code is not yet JIT-optimized, and client startup is significant. */
const JOBS = { quick: 150, long: 1_500 }
const COMMAND = ': > "$out"'

export const subject: Subject = {
  name: 'path',
  async run(context) {
    const jobCount = sized(JOBS[context.scale], 2)
    const write = async (directory: string, round: number): Promise<string> => {
      const file = join(directory, 'graph.json')
      await writeFile(file, independentGraph(jobCount, COMMAND, `round ${round}`))
      return file
    }
    await using loop = await openSandboxLoop()
    const bare = loop && ((): Promise<number> => loop.run(jobCount, COMMAND))
    return await jobCosts({ jobCount, write, bare }, context)
  },
}
