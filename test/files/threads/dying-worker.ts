/** A file worker thread that exits when it gets a `hash-ranges` job. */
import { parentPort } from 'node:worker_threads'
import type { FileThreadCommand } from '../../../src/files/threads/messages.ts'

await import('../../../src/files/threads/file-worker.ts')
parentPort?.on('message', (order: FileThreadCommand) => {
  if (order.kind === 'begin' && order.name === 'hash-ranges') process.exit(1)
})
