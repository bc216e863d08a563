/** Tests the VM launcher, built with sanitizers, against malicious data from a guest. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import {
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  symlinkSync,
} from 'node:fs'
import { join } from 'node:path'
import { before, describe, test } from 'node:test'
import { directoryWith } from '../../support/directory-with.ts'
import { lacks } from '../../support/needs.ts'

const KIND = { directory: 1, up: 2, file: 3, data: 4, link: 5, special: 6, end: 7, hardLink: 8 }

function record(
  kind: number,
  name = '',
  {
    mode = 0o644,
    position = 0,
    rest = '',
    length = rest.length,
  }: { mode?: number; position?: number; rest?: string; length?: number } = {},
): Buffer {
  const head = Buffer.alloc(16)
  head.writeUInt8(kind, 0)
  head.writeUInt8(name.length, 1)
  head.writeUInt16LE(mode, 2)
  head.writeUInt32LE(length, 4)
  head.writeBigUInt64LE(BigInt(position), 8)
  return Buffer.concat([head, Buffer.from(name + rest, 'latin1')])
}

const [OUT, UP, END] = [record(KIND.directory, 'out'), record(KIND.up), record(KIND.end)]
const file = (name: string, size: number) => record(KIND.file, name, { position: size })
const data = (rest: string, position = 0) => record(KIND.data, '', { rest, position })

describe('vm: the launcher withstands malicious data from a guest', { skip: lacks('cc') }, () => {
  const top = directoryWith({
    'share/dir/file': 'text',
    secret: 'top secret',
    'outside/kept': '',
  })
  const program = join(top, 'hostile-guest')
  const ask = (words: readonly string[], input?: Buffer): string =>
    execFileSync(program, words, {
      cwd: top,
      input,
      encoding: 'utf8',
      env: { ASAN_OPTIONS: 'detect_leaks=0' },
    }).trim()
  const unpack = (records: readonly Buffer[], { limit = 1 << 20, piece = 4096 } = {}) => {
    const build = mkdtempSync(join(top, 'build-'))
    mkdirSync(join(build, 'out'))
    return {
      state: ask(['stream', build, `${limit}`, `${piece}`], Buffer.concat(records)),
      out: join(build, 'out'),
    }
  }

  before(() => {
    const checks = ['-fsanitize=address,undefined', '-fno-sanitize-recover=all', '-no-pie']
    execFileSync('cc', [...checks, '-o', program, join(import.meta.dirname, 'hostile-guest.c')])
    symlinkSync(top, join(top, 'share/link'))
    symlinkSync(join(top, 'secret'), join(top, 'share/secret'))
  })

  test('outputs are unpacked identically for any chunk size', () => {
    for (const piece of [1, 7, 17, 4096]) {
      const program4755 = record(KIND.file, 'tool', { mode: 0o4755, position: 8195 })
      const link = record(KIND.link, 'link', { rest: '/etc/passwd' })
      const sub = [record(KIND.directory, 'sub'), program4755, data('ab'), data('end', 8192), UP]
      const { state, out } = unpack([OUT, ...sub, link, record(KIND.special, 'odd'), UP, END], {
        piece,
      })
      assert.equal(state, 'ended')
      assert.equal(readFileSync(join(out, 'sub/tool'), 'latin1'), `${'ab'.padEnd(8192, '\0')}end`)
      assert.equal(lstatSync(join(out, 'sub/tool')).mode & 0o7700, 0o700)
      assert.equal(readlinkSync(join(out, 'link')), '/etc/passwd')
      assert(lstatSync(join(out, 'odd')).isFIFO())
    }
  })

  test('an output sent by the guest cannot write outside the output directory', () => {
    const link = record(KIND.link, 'x', { rest: join(top, 'outside') })
    const cases = {
      'a parent': [OUT, record(KIND.directory, '..')],
      'a slash': [OUT, link, file('x/new', 0)],
      'a NUL': [OUT, file('a\0b', 0)],
      'no name': [OUT, file('', 0)],
      'a directory through a link': [OUT, link, record(KIND.directory, 'x'), file('new', 0)],
      'a file through a link': [OUT, link, file('x', 0)],
      'another directory of the sandbox': [record(KIND.directory, 'share')],
      'a file at the top': [file('out', 0)],
      'above the top': [UP],
      'an end in a directory': [OUT, END],
      'data without a file': [OUT, data('a')],
      'data past the end': [OUT, file('a', 1), data('ab')],
      'a long target': [OUT, record(KIND.link, 'x', { length: 4096 })],
      'an unknown kind': [OUT, record(9)],
      'a hard link to nothing': [OUT, file('a', 0), record(KIND.hardLink, 'b')],
      'too deep': [OUT, ...Array.from({ length: 201 }, () => record(KIND.directory, 'd'))],
    }
    for (const [name, records] of Object.entries(cases))
      assert.equal(unpack(records).state, 'malformed', name)
    assert.deepEqual(readdirSync(join(top, 'outside')), ['kept'])
    assert.equal(unpack([OUT, file('a', 2), data('a')]).state, 'open')
  })

  test('bytes, directory entries and sparse file fragments count against the output size limit', () => {
    const stateOf = (...records: readonly Buffer[]) =>
      unpack([OUT, ...records, UP, END], { limit: 10_000 }).state
    assert.equal(stateOf(file('a', 9744), data('a'.repeat(9744))), 'ended')
    assert.equal(stateOf(file('a', 9745), data('a'.repeat(9745))), 'too large')
    assert.equal(stateOf(...Array.from({ length: 40 }, (_, at) => file(`f${at}`, 0))), 'too large')
    assert.equal(
      stateOf(file('a', 1 << 20), ...[1, 2, 3].map((at) => data('a', at * 4096))),
      'too large',
    )
    const linked = [record(KIND.file, 'a', { position: 9000, length: 1 }), data('a'.repeat(9000))]
    assert.equal(
      stateOf(...linked, record(KIND.hardLink, 'b'), record(KIND.hardLink, 'c')),
      'ended',
    )
    assert.equal(stateOf(file('a', 2 ** 50)), 'too large')
  })

  test('a guest interrupt is signalled again when its notification descriptor is replaced', () => {
    assert.equal(ask(['call']), '1')
  })

  test('the shared directory is read-only and cannot be escaped', () => {
    assert.equal(ask(['walk', 'dir', 'file']), 'text')
    assert.equal(ask(['walk', '..', 'secret']), 'Invalid argument')
    assert.equal(ask(['walk', 'dir/../../secret']), 'Invalid argument')
    assert.equal(ask(['walk', 'link', 'secret']), 'Not a directory')
    assert.equal(ask(['walk', 'secret']), 'Invalid argument')
    assert.equal(ask(['walk', 'x'.repeat(300)]), 'File name too long')
  })

  test('corrupt requests get a response or stop the guest, without memory errors', () => {
    const [answered = 0, refused = 0] = ask(['fuzz', '1', '100000']).split(' ').map(Number)
    assert(answered > 50_000 && refused > 5_000, `${answered} answered, ${refused} refused`)
  })
})
