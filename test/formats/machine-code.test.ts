/** The search for system instructions agrees with a disassembler. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { test } from 'node:test'
import { readCode, readSymbols } from '../../src/formats/elf-contents.ts'
import { decodeX86, findSystemInstruction } from '../../src/formats/machine-code.ts'
import { directoryWith } from '../support/directory-with.ts'
import { lacks } from '../support/needs.ts'

const output = (program: string, ...words: string[]) =>
  execFileSync(program, words, { encoding: 'utf8', maxBuffer: 2 ** 28 })

test('machine code: an instruction counts, and its bytes in an operand do not', () => {
  for (const [system, hex, starts, found] of [
    ['x86_64', 'b8270000000f05c3', [], 'syscall'],
    ['x86_64', 'e80f050000c3', [], undefined],
    ['x86_64', 'e80f0500000f05', [], 'syscall'],
    ['x86_64', 'e80f310000', [1], 'rdtsc'],
    ['x86_64', '06e80f050000', [], 'syscall'],
    ['aarch64', '1f2003d5010000d4', [], 'svc'],
    ['aarch64', '40e03bd5', [], 'mrs'],
    ['aarch64', '40d03bd5', [], undefined],
  ] as const)
    assert.equal(
      findSystemInstruction(`${system}-linux`, { bytes: Buffer.from(hex, 'hex'), starts }),
      found,
      hex,
    )
})

if (process.arch === 'x64')
  test(
    'machine code: each instruction of the C library has the length that objdump gives',
    { skip: lacks('gcc') },
    () => {
      const listing = output(
        'objdump',
        '-d',
        '--insn-width=16',
        output('gcc', '-print-file-name=libc.so.6').trim(),
      )
      // objdump joins `fwait` with the next instruction.
      const instructions = new Set(listing.match(/(?<=:\t)(?!9b)(?:[\da-f]{2} )+/g))
      assert(instructions.size > 10_000)
      const wrong = [...instructions].filter(
        (hex) => decodeX86(Buffer.from(hex.replaceAll(' ', ''), 'hex'), 0)?.end !== hex.length / 3,
      )
      assert.deepEqual(wrong, [])
    },
  )

test('machine code: a damaged library gives no error', () => {
  const path = `${directoryWith({})}/damaged`
  const bytes = readFileSync('/bin/true')
  for (let at = bytes.length - 2_000; at < bytes.length; at += 7) {
    writeFileSync(path, bytes.with(at, 0xff))
    assert.doesNotThrow(() => [readCode(path), readSymbols(path, 'dynamic')])
  }
  writeFileSync(path, bytes.subarray(0, -1))
  assert.deepEqual([readCode(path), readSymbols(path, 'dynamic')], [undefined, undefined])
})
