/** Tests that user-chosen names are safe in paths, shells and tables. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { z } from 'zod'
import {
  CredentialName,
  DerivationName,
  Feature,
  InputName,
  NodeName,
  OutputName,
  PeerId,
  RequestId,
  System,
  text,
  ToolName,
  VariableName,
} from '../../../src/wire/core/names.ts'
import { peerOf } from '../../scheduler/samples.ts'

function check(schema: z.ZodType, good: readonly string[], bad: readonly string[]): void {
  for (const name of good) assert(schema.safeParse(name).success, JSON.stringify(name))
  for (const name of ['', ' ', '\0', 'a b', 'a\n', 'ä', 'a/b', '..', '.', '$(x)', ...bad])
    assert(!schema.safeParse(name).success, JSON.stringify(name))
}

test('names: validates derivation names', () =>
  check(
    DerivationName,
    ['a', 'gcc-12.3', 'libstdc++', '_x', '+x', 'a'.repeat(128)],
    ['-a', '.a', 'a'.repeat(129)],
  ))
test('names: validates variable and output names', () =>
  check(VariableName, ['out', '_', 'A1', 'a'.repeat(64)], ['1a', 'a-b', 'a.b', 'a'.repeat(65)]))
test('names: an input name is a variable name or a file name with a dot', () =>
  check(InputName, ['src', 'main.c', 'a.', 'x-y.tar.gz', '1.c'], ['x-y', '.c', '-a.c', '1a']))
test('names: validates system names', () =>
  check(System, ['x86_64-linux', 'any', 'i686-linux'], ['X86', 'a-b-c', '-linux', 'a'.repeat(33)]))
test('names: validates feature names', () =>
  check(Feature, ['kvm', 'big-parallel', 'c++20'], ['KVM', '-a', 'a'.repeat(65)]))
test('names: a credential name must be a valid file name', () =>
  check(CredentialName, ['npm-token', 'a.pem', '1'], ['Token', '-a', '.a', 'a'.repeat(65)]))
test('names: tools are bare program names', () =>
  check(ToolName, ['gcc', 'g++', 'python3.12'], ['-rf', '/bin/sh', 'a'.repeat(65)]))
test('names: validates node names', () =>
  check(NodeName, ['build-1', 'a.example.org', '1'], ['-a', '.a', '_a', 'a'.repeat(64)]))
test('names: validates request ids', () =>
  check(
    RequestId,
    ['r-abcdef', 'r-23456789abcd'],
    ['r-abc', 'j-abcdef', 'r-ABCDEF', `r-${'a'.repeat(33)}`],
  ))
test('names: validates peer ids', () =>
  check(
    PeerId,
    [peerOf('x')],
    [peerOf('x').slice(1), `${peerOf('x')}a`, peerOf('x').replace('12D3', 'Qm12')],
  ))

test('names: strings are limited in length and contain no NUL', () => {
  assert(text(3).safeParse('äöü').success)
  assert(!text(3).safeParse('abcd').success)
  assert(!text(3).safeParse('a\0').success)
})

test('names: an input name may contain two dots but may not be ".."', () => {
  assert(!InputName.safeParse('..').success)
  assert(InputName.safeParse('a..').success)
})

test('names: __proto__ and lone surrogates are rejected', () => {
  for (const name of [DerivationName, VariableName, OutputName, InputName, ToolName])
    assert.equal(name.safeParse('__proto__').success, false)
  assert.equal(text(10).safeParse('a\ud800').success, false)
})
