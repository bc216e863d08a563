/** Tests the script that reruns a failed build in its preserved directory, where inputs are empty mount points. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { prepareKeptDirectory } from '../../../src/worker/attempt/kept-directory.ts'
import type { Action } from '../../../src/wire/jobs/action.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { temporaryDirectory } from '../../store/support.ts'

const digest = sha256('input')
const ACTION: Action = {
  v: 1,
  argv: ['/bin/sh', '-c', 'mkdir /build/out/out && cat a.d /build/work/a.txt'],
  env: {},
  cwd: '/build/work',
  inputs: [
    ['/build/work/a.d', { kind: 'dir', digest, size: 5 }],
    ['/build/work/a.txt', { kind: 'file', digest, size: 5, executable: false }],
  ],
  outputs: [['out', '/build/out/out']],
  system: 'x86_64-linux',
  fingerprint: digest,
  sealed: true,
  network: false,
}

test('kept-directory: the rerun script fetches inputs over empty mount points and keeps edited inputs', async () => {
  using place = temporaryDirectory()
  mkdirSync(join(place.path, 'work/a.d'), { recursive: true })
  mkdirSync(join(place.path, 'out/out'), { recursive: true })
  writeFileSync(join(place.path, 'work/a.txt'), '')
  // Stands for `mesh get CID -o PATH`.
  writeFileSync(join(place.path, 'mesh'), '#!/bin/sh\necho got > "$4"\n', { mode: 0o755 })
  const attempt = { id: 'a-1', job: 'j-1', name: 'a' }
  const { path } = await prepareKeptDirectory(place.path, attempt, ACTION, { sizeBytesMax: 1024 })
  const env = { PATH: `${place.path}:${process.env['PATH']}` }
  const rerun = (): string => execFileSync(join(path, 'mesh-rerun.sh'), { env, encoding: 'utf8' })
  assert.equal(rerun(), 'got\ngot\n')
  writeFileSync(join(path, 'work/a.txt'), 'changed\n')
  assert.equal(rerun(), 'got\nchanged\n')
})
