/** The BUILDSOCKET protocol of build-control at the byte level, including misbehaving clients. */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { mkdtemp, rm, stat } from 'node:fs/promises'
import { connect, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { promisify } from 'node:util'
import { until } from '../../scripts/cluster.ts'
import { systemRandom } from '../../src/base/random.ts'
import { CLIENTS_MAX, JobCountSocket, makeToken } from '../../src/jobserver/count-socket.ts'
import { ManualClock } from '../node/manual-clock.ts'

const TOKEN = makeToken(systemRandom())

class Tool {
  readonly socket: Socket
  heard = ''
  isOver = false

  constructor(path: string) {
    this.socket = connect({ path, allowHalfOpen: true })
    this.socket.setEncoding('latin1').on('data', (text: string) => {
      this.heard += text
    })
    this.socket.on('error', () => {
      // A refusal may come as a reset.
    })
    this.socket.on('close', () => {
      this.isOver = true
    })
    this.socket.on('end', () => {
      this.isOver = true
    })
  }

  say(text: string): this {
    this.socket.write(text, 'latin1')
    return this
  }
  hears(text: string): Promise<true> {
    return until(`a client hears ${JSON.stringify(text)}`, () => this.heard === text)
  }
  async isRefused(): Promise<void> {
    await until('a client is refused', () => this.isOver)
    assert.equal(this.heard, '')
  }
}

class Place implements AsyncDisposable {
  readonly clock: ManualClock
  readonly server: JobCountSocket
  readonly #directory: string
  readonly #tools: Tool[] = []

  private constructor(clock: ManualClock, server: JobCountSocket, directory: string) {
    this.clock = clock
    this.server = server
    this.#directory = directory
  }

  static async open(count = 4, name = 'mesh-count-'): Promise<Place> {
    const directory = await mkdtemp(join(tmpdir(), name))
    const clock = new ManualClock()
    const server = await JobCountSocket.open({ clock }, join(directory, 'buildsocket'))
    server.admit(TOKEN)
    server.set(count)
    return new Place(clock, server, directory)
  }

  get path(): string {
    return join(this.#directory, 'buildsocket')
  }

  tool(path = this.path): Tool {
    const tool = new Tool(path)
    this.#tools.push(tool)
    return tool
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.server[Symbol.asyncDispose]()
    for (const { socket } of this.#tools) socket.destroy()
    await rm(this.#directory, { recursive: true })
  }
}

test('job count socket: an auth token consists of a number, a dash and 24 hexadecimal digits', () => {
  assert.match(TOKEN, /^\d+-[0-9a-f]{24}$/)
  assert.notEqual(makeToken(systemRandom()), TOKEN)
})

test('job count socket: a client receives the job count at once and after each change', async () => {
  await using place = await Place.open(4)
  const tool = place.tool().say(`${TOKEN}\r\n`)
  await tool.hears('4\r\n')
  place.server.set(16)
  await tool.hears('4\r\n16\r\n')
  place.server.set(16)
  place.server.set(2)
  await tool.hears('4\r\n16\r\n2\r\n')
})

test('job count socket: a hundred clients, and one that connects later, all receive the current job count', async () => {
  await using place = await Place.open(4)
  const tools = Array.from({ length: 100 }, () => place.tool().say(`${TOKEN}\r\n`))
  for (const tool of tools) await tool.hears('4\r\n')
  place.server.set(1)
  for (const tool of tools) await tool.hears('4\r\n1\r\n')
  await place.tool().say(`${TOKEN}\r\n`).hears('1\r\n')
})

test('job count socket: the auth token of an earlier build is rejected', async () => {
  await using place = await Place.open(4)
  const early = place.tool().say(`${TOKEN}\n`)
  await early.hears('4\r\n')
  place.server.admit(undefined)
  await until('its client is sent away', () => early.isOver)
  await place.tool().say('\0\n').isRefused()
  const next = makeToken(systemRandom())
  place.server.admit(next)
  await place.tool().say(`${TOKEN}\n`).isRefused()
  await place.tool().say(`${next}\n`).hears('4\r\n')
})

test('job count socket: the reported job count is at least 1', async () => {
  await using place = await Place.open(0)
  const tool = place.tool().say(`${TOKEN}\n`)
  await tool.hears('1\r\n')
  place.server.set(0)
  place.server.set(-3)
  place.server.set(2)
  await tool.hears('1\r\n2\r\n')
})

for (const [what, pieces] of [
  ['CR and LF', [`${TOKEN}\r\n`]],
  ['LF', [`${TOKEN}\n`]],
  ['CR', [`${TOKEN}\r`]],
  ['blanks around', [`  \t${TOKEN} \r\n`]],
  ['empty lines before', [`\r\n\n${TOKEN}\r\n`]],
  ['token and line end apart', [TOKEN, '\r\n']],
  ['CR and LF apart', [`${TOKEN}\r`, '\n']],
  ['single bytes', `${TOKEN}\r\n`.split('')],
] as const)
  test(`job count socket: an auth token is accepted with ${what}`, async () => {
    await using place = await Place.open(7)
    const tool = place.tool()
    for (const piece of pieces)
      await new Promise((resolve) => tool.socket.write(piece, 'latin1', resolve))
    await tool.hears('7\r\n')
  })

const [, hash = ''] = TOKEN.split('-')
for (const [what, said] of [
  ['a wrong hash', `1-${'0'.repeat(24)}\r\n`],
  ['another index', `2-${hash}\r\n`],
  ['the beginning of a token', `${TOKEN.slice(0, -1)}\r\n`],
  ['a token and more', `${TOKEN}0\r\n`],
  ['a token and a word', `${TOKEN} 1\r\n`],
  ['no ASCII', 'ÿþýü\r\n'],
  ['a NUL', `${TOKEN}\0\r\n`],
] as const)
  test(`job count socket: ${what} is rejected without a response`, async () => {
    await using place = await Place.open()
    await place.tool().say(said).isRefused()
    assert.equal(place.server.clientCount, 0)
  })

test('job count socket: a megabyte of garbage is rejected without affecting other clients', async () => {
  await using place = await Place.open(4)
  const good = place.tool().say(`${TOKEN}\r\n`)
  await good.hears('4\r\n')
  await place
    .tool()
    .say('x'.repeat(1024 * 1024))
    .isRefused()
  place.server.set(5)
  await good.hears('4\r\n5\r\n')
})

test('job count socket: only unauthenticated clients time out', async () => {
  await using place = await Place.open(4)
  const silent = place.tool().say('1-')
  const good = place.tool().say(`${TOKEN}\r\n`)
  await good.hears('4\r\n')
  await until('both are there', () => place.server.clientCount === 2)
  place.clock.step(30_000)
  await silent.isRefused()
  place.server.set(5)
  await good.hears('4\r\n5\r\n')
})

test('job count socket: a client can reconnect with the same auth token', async () => {
  await using place = await Place.open(4)
  for (const count of [4, 5]) {
    place.server.set(count)
    const tool = place.tool().say(`${TOKEN}\r\n`)
    await tool.hears(`${count}\r\n`)
    tool.socket.destroy()
    await until('nobody is left', () => place.server.clientCount === 0)
  }
})

test('job count socket: input after the auth token is discarded, and EOF is still detected', async () => {
  await using place = await Place.open(4)
  const talker = place.tool().say(`${TOKEN}\r\n`)
  await talker.hears('4\r\n')
  talker.say('y'.repeat(256 * 1024))
  place.server.set(6)
  await talker.hears('4\r\n6\r\n')
  // A half-close counts as a disconnect.
  talker.socket.end()
  await until('it is gone', () => place.server.clientCount === 0)
})

test('job count socket: a reset or stalled client blocks no other, and a stalled one later gets the latest count', async () => {
  await using place = await Place.open(1)
  const [good, slow, reset] = [place.tool(), place.tool(), place.tool()]
  for (const tool of [good, slow, reset]) await tool.say(`${TOKEN}\r\n`).hears('1\r\n')
  slow.socket.pause()
  reset.socket.pause()
  // Overflow the slow client's socket buffer, of which each write takes nearly a kilobyte.
  for (let count = 2; count <= 20_000; count++) {
    place.server.set(count)
    await setImmediate()
    // Closed with numbers unread, which the other side sees as a reset.
    if (count === 10) reset.socket.destroy()
  }
  await until('the good one hears the last', () => good.heard.endsWith('\r\n20000\r\n'))
  slow.socket.resume()
  await until('the slow one hears the last', () => slow.heard.endsWith('\r\n20000\r\n'))
  assert(slow.heard.length < good.heard.length, 'numbers waited for the slow one')
})

test('job count socket: connections beyond the client limit are rejected', async () => {
  await using place = await Place.open(3)
  const tools: Tool[] = []
  while (tools.length < CLIENTS_MAX) {
    // Connect in batches that fit in the listen backlog.
    for (let at = 0; at < 128; at++) tools.push(place.tool())
    await until('they are there', () => place.server.clientCount === tools.length)
  }
  await place.tool().say(`${TOKEN}\r\n`).isRefused()
  await tools[0]?.say(`${TOKEN}\r\n`).hears('3\r\n')
})

test('job count socket: closing the server disconnects clients and removes the socket', async () => {
  const place = await Place.open(4)
  const tool = place.tool().say(`${TOKEN}\r\n`)
  await tool.hears('4\r\n')
  await place.server[Symbol.asyncDispose]()
  await until('it is told', () => tool.isOver)
  await assert.rejects(stat(place.path), { code: 'ENOENT' })
  const late = place.tool().say(`${TOKEN}\r\n`)
  await late.isRefused()
  tool.socket.destroy()
  late.socket.destroy()
})

test('job count socket: listens in a directory whose path exceeds the socket address limit', async () => {
  const long = 'l'.repeat(120)
  await using place = await Place.open(4, `mesh-${long}-`)
  // A client reaches it as a build does: by a short path to the same directory.
  const link = join(tmpdir(), `mesh-count-${process.pid}`)
  await promisify(execFile)('ln', ['-s', join(place.path, '..'), link])
  try {
    await place.tool(join(link, 'buildsocket')).say(`${TOKEN}\r\n`).hears('4\r\n')
  } finally {
    await rm(link)
  }
})
