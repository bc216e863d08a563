/** Tests detecting other nodes on the same machine by the processes that start their builds. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { probeBuildCapabilities } from '../../../src/worker/probe/machine-facts.ts'
import { findColocatedNodes } from '../../../src/worker/probe/other-nodes.ts'

test('other-nodes: an executor process with a different data directory is detected as another node', () => {
  const proc = mkdtempSync(join(tmpdir(), 'mesh-proc-'))
  try {
    const executor = (directory: string): string[] => [
      '/usr/bin/node',
      '/opt/mesh/dist/build/executor-process.js',
      JSON.stringify({ directory, forbid: [] }),
    ]
    const lines = [
      executor('/srv/own'),
      executor('/srv/other'),
      ['/usr/bin/node', '/srv/ann/executor-process.js', '--help'],
      ['vi', 'executor-process.ts'],
      [],
    ]
    for (const [at, line] of lines.entries()) {
      mkdirSync(join(proc, String(at + 1)))
      writeFileSync(join(proc, String(at + 1), 'stat'), `${at + 1} (node) S 1 1 1 0`)
      writeFileSync(join(proc, String(at + 1), 'cmdline'), line.map((word) => `${word}\0`).join(''))
    }
    assert.deepEqual(findColocatedNodes('/srv/own', proc), ['/srv/other'])
  } finally {
    rmSync(proc, { recursive: true })
  }
})

test('other-nodes: an idle node is found by its spawner, whose builds are not counted as nodes', () => {
  const place = mkdtempSync(join(tmpdir(), 'mesh-proc-'))
  try {
    const proc = join(place, 'proc')
    const spawner = (pid: number, parent: number, home?: string): void => {
      mkdirSync(join(proc, String(pid)), { recursive: true })
      writeFileSync(join(proc, String(pid), 'stat'), `${pid} (mesh-sandbox) S ${parent} 1 1 0`)
      writeFileSync(join(proc, String(pid), 'cmdline'), 'mesh-sandbox\0')
      if (home !== undefined) symlinkSync(join(place, home, 'sandbox'), join(proc, `${pid}/cwd`))
    }
    for (const node of ['own', 'idle']) {
      mkdirSync(join(place, node))
      writeFileSync(join(place, node, 'lock'), '')
    }
    spawner(11, 10, 'own')
    spawner(21, 20, 'idle')
    spawner(22, 21, 'idle')
    spawner(31, 30, 'measuring')
    spawner(41, 40)
    spawner(42, 41)
    spawner(51, process.pid)
    assert.deepEqual(findColocatedNodes(join(place, 'own'), proc), [
      join(place, 'idle'),
      'process 40',
    ])
  } finally {
    rmSync(place, { recursive: true })
  }
})

test("other-nodes: the probe's own executor is not counted as another node", async () => {
  const place = mkdtempSync(join(tmpdir(), 'mesh-look-'))
  const program = join(place, 'executor-process.js')
  writeFileSync(program, 'echo runs; read line')
  const started = ['own', 'other'].map((name) =>
    spawn('/bin/sh', [program, JSON.stringify({ directory: join(place, name) })], {
      stdio: ['pipe', 'pipe', 'inherit'],
    }),
  )
  try {
    await Promise.all(started.map(({ stdout }) => once(stdout, 'data')))
    const options = { data: join(place, 'data'), directory: join(place, 'own'), systems: [] }
    mkdirSync(options.directory)
    const found = (await probeBuildCapabilities(options)).otherNodes.filter((node) =>
      node.startsWith(place),
    )
    assert.deepEqual(found, [join(place, 'other')])
  } finally {
    for (const { stdin } of started) stdin.end()
    rmSync(place, { recursive: true })
  }
})
