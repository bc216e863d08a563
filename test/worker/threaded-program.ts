/** A program like cargo or those in Go: its first thread starts no process, its other threads do. */

/** Source for `node -e`: each of `count` threads runs the shell script. */
export function startedByThreads(count: number, script: string): string {
  const thread = `require('node:child_process').spawn('sh', ['-c', ${JSON.stringify(script)}])`
  return `const { Worker } = require('node:worker_threads')
for (let i = 0; i < ${count}; i++) new Worker(${JSON.stringify(thread)}, { eval: true })`
}
