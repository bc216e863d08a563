/** Network boot: DHCP offers, TFTP and cpio archives. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { execFile } from 'node:child_process'
import { systemClock } from '../../../../src/base/clock.ts'
import { cpioOf, fileEntry, CPIO_FILE_MODES } from '../../../../src/formats/cpio.ts'
import { encodePxeReply, parsePxeRequest } from '../../../../src/node/power/boot/dhcp.ts'
import { TftpServer } from '../../../../src/node/power/boot/tftp.ts'
import { freePort, until } from '../../../e2e/meshes.ts'
import { lacks } from '../../../support/needs.ts'
import { ManualClock } from '../../manual-clock.ts'

/** Returns a DHCP packet as a PXE network card sends it. */
function question(options: readonly (readonly [code: number, value: Uint8Array])[]): Buffer {
  const head = Buffer.alloc(236)
  Buffer.from([1, 1, 6, 0, 0xde, 0xad, 0xbe, 0xef]).copy(head)
  Buffer.from('525400123456', 'hex').copy(head, 28)
  const written = options.flatMap(([code, value]) => [Buffer.from([code, value.length]), value])
  return Buffer.concat([head, Buffer.from('63825363', 'hex'), ...written, Buffer.from([255])])
}
const PXE = Buffer.from('PXEClient:Arch:00000:UNDI:002001')
const SEARCH = Buffer.from([1])

test('boot: a PXE discover is offered a boot file but no IP address', () => {
  const asked = parsePxeRequest(
    question([
      [53, SEARCH],
      [60, PXE],
      [93, Buffer.from([0, 7])],
    ]),
  )
  assert(asked !== undefined)
  const { mac, isSearch, isIpxe, architecture } = asked
  assert.deepEqual([mac, isSearch, isIpxe, architecture], ['52:54:00:12:34:56', true, false, 7])
  const answer = encodePxeReply(asked, '10.9.0.1', 'snponly.efi')
  assert.equal(answer[0], 2)
  assert.deepEqual(answer.subarray(4, 8), Buffer.from([0xde, 0xad, 0xbe, 0xef]))
  assert.equal(answer.readUInt32BE(16), 0, 'no address for the machine')
  assert.deepEqual([...answer.subarray(20, 24)], [10, 9, 0, 1])
  assert.equal(answer.toString('latin1', 108, 119), 'snponly.efi')
  assert(answer.includes(Buffer.from([53, 1, 2, 54, 4, 10, 9, 0, 1, 60, 9])))
})

test('boot: iPXE is detected by its user class, and other or truncated packets are ignored', () => {
  const packet = question([
    [53, Buffer.from([3])],
    [60, PXE],
    [77, Buffer.from('iPXE')],
  ])
  const asked = parsePxeRequest(packet)
  assert.deepEqual([asked?.isIpxe, asked?.isSearch], [true, false])
  assert.equal(parsePxeRequest(question([[53, SEARCH]])), undefined)
  assert.equal(
    parsePxeRequest(
      question([
        [53, Buffer.from([8])],
        [60, PXE],
      ]),
    ),
    undefined,
  )
  for (let length = 0; length < packet.length; length += 1)
    assert.doesNotThrow(() => parsePxeRequest(packet.subarray(0, length)))
})

test(
  'boot: TFTP serves the loader at any block size, and no other file @tools',
  { skip: lacks('/bin/busybox') },
  async (t) => {
    const directory = mkdtempSync(join(tmpdir(), 'mesh-tftp-'))
    t.after(() => rmSync(directory, { recursive: true }))
    const port = await freePort()
    // A whole number of blocks ends with an empty one.
    const files = new Map([
      ['whole', randomBytes(1024 * 4)],
      ['other', randomBytes(70_001)],
    ])
    const read = (path: string) => Promise.resolve(files.get(path))
    using server = await TftpServer.open({ clock: systemClock(), read }, '127.0.0.1', port)
    void server
    const fetched = async (name: string, ...args: readonly string[]): Promise<Buffer> => {
      const to = join(directory, name)
      const words = ['tftp', '-g', '-r', name, '-l', to, ...args, '127.0.0.1', String(port)]
      await promisify(execFile)('busybox', words)
      return readFileSync(to)
    }
    for (const [name, bytes] of files)
      for (const size of ['512', '1024', '65000'])
        assert.deepEqual(await fetched(name, '-b', size), bytes, `${name} in blocks of ${size}`)
    await assert.rejects(fetched('/etc/passwd'), /no such file/)
  },
)

test(
  'boot: cpio unpacks the generated archive @tools',
  { skip: lacks('/bin/busybox') },
  async (t) => {
    const directory = mkdtempSync(join(tmpdir(), 'mesh-cpio-'))
    t.after(() => rmSync(directory, { recursive: true }))
    const parts: Uint8Array[] = []
    const entries = [
      { path: 'a', mode: CPIO_FILE_MODES.directory, sizeBytes: 0, content: [] },
      fileEntry('a/program', Buffer.from('#!/bin/sh\n'), CPIO_FILE_MODES.program),
      fileEntry('a/odd', Buffer.from('12345')),
      fileEntry('link', Buffer.from('a/odd'), CPIO_FILE_MODES.link),
    ]
    for await (const part of cpioOf(entries)) parts.push(part)
    writeFileSync(join(directory, 'archive'), Buffer.concat(parts))
    execFileSync('sh', ['-c', 'busybox cpio -id < archive 2>/dev/null'], { cwd: directory })
    assert.equal(readFileSync(join(directory, 'link'), 'utf8'), '12345')
    const modes = execFileSync('stat', ['-c', '%a %n', 'a', 'a/program', 'a/odd'], {
      cwd: directory,
    })
    assert.equal(modes.toString(), '755 a\n755 a/program\n644 a/odd\n')
  },
)

test('boot: a TFTP client that disappears ends its own transfer, and the next one is served', async () => {
  const [clock, port, file] = [new ManualClock(), await freePort(), randomBytes(2_000)]
  using server = await TftpServer.open({ clock, read: async () => file }, '127.0.0.1', port)
  void server
  for (let clients = 0; clients < 2; clients += 1) {
    const socket = createSocket('udp4')
    socket.send('\0\x01loader\0octet\0', port, '127.0.0.1')
    const [block] = await once(socket, 'message')
    assert.deepEqual(block, Buffer.concat([Buffer.from([0, 3, 0, 1]), file.subarray(0, 512)]))
    await socket[Symbol.asyncDispose]()
    // The block is sent again, and the kernel answers "port unreachable".
    clock.step(1_000)
    await until('the end of the transfer', async () =>
      clock.pendingMs().length === 0 ? true : undefined,
    )
  }
})
