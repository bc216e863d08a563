/** A node whose disk is slow is still alive. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { closeSync, openSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { Status } from '../../../src/wire/api/api.ts'
import { ownClient, startNode } from '../nodes-here.ts'

const THREADS = Number(process.env['UV_THREADPOOL_SIZE'] ?? 4)

test('status: a node answers while file operations occupy all of its threads', async (t) => {
  const root = await startNode(t, 'root')
  const client = await ownClient(t, root)
  await client.call('GET /api/status', Status)
  const fifo = join(root.directory, 'fifo')
  execFileSync('mkfifo', [fifo])
  const blocked = Array.from({ length: THREADS }, () => open(fifo, 'r'))
  try {
    const signal = AbortSignal.timeout(60_000)
    assert.equal((await client.call('GET /api/status', Status, { signal })).name, 'root')
  } finally {
    const writer = openSync(fifo, 'r+')
    for (const file of await Promise.all(blocked)) await file.close()
    closeSync(writer)
  }
})
