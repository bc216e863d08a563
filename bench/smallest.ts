/** `.ci/release benches`: each benchmark, or each one named in the arguments, works at its smallest size. */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { suite, test } from 'node:test'
import { promisify } from 'node:util'
import { SUBJECT_FILES } from './subjects.ts'

const RUN = join(import.meta.dirname, 'run.ts')
const NAMED = process.argv.slice(2)

// This makes the bundle once, before the benchmarks would do so at the same time.
await import('../test/support/programs.ts')

// A benchmark waits for about a third of its time.
suite('the benchmarks at their smallest size', { concurrency: 3 }, () => {
  for (const name of NAMED.length > 0 ? NAMED : SUBJECT_FILES.keys())
    test(name, async (t) => {
      const args = [RUN, '--smallest', name]
      const { stdout, stderr } = await promisify(execFile)(process.execPath, args, {
        signal: t.signal,
      })
      const [loaded] = /^\S+ only loaded, .*/m.exec(stderr) ?? []
      if (loaded === undefined) assert.match(stdout, new RegExp(`^${name} +VALUE`, 'im'))
      else t.diagnostic(loaded)
    })
})
