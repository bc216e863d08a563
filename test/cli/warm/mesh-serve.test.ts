/** The compiled relay between Nix and the daemon. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { open } from 'node:fs/promises'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { test } from 'node:test'
import { temporaryDirectory } from '../../store/support.ts'
import { lacks } from '../../support/needs.ts'
import { MESH_SERVE } from '../../support/programs.ts'

test(
  'mesh-serve: Nix gets the whole response of a daemon that no longer reads',
  { skip: lacks('cc') },
  async () => {
    using directory = temporaryDirectory()
    const path = join(directory.path, 'node.sock')
    const frame = '\u0001\u0001\0\0\0x'
    await using daemon = createServer({ pauseOnConnect: true }, (socket) => {
      socket.end(`HTTP/1.1 200 OK\r\n\r\n${frame.repeat(100)}`, () => socket.destroy())
    })
    await once(daemon.listen(path), 'listening')
    await using input = await open('/dev/zero')
    const child = spawn(MESH_SERVE, ['--socket', path], { stdio: [input.fd, 'pipe', 'ignore'] })
    const [output, [code]] = await Promise.all([
      text(child.stdout ?? assert.fail()),
      once(child, 'exit'),
    ])
    assert.deepEqual([output, code], ['x'.repeat(100), 69])
  },
)
