/** Reads the inputs of a precompiled header that clang has written, also when it is damaged. @tools */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readFileSync, realpathSync } from 'node:fs'
import { test } from 'node:test'
import { readPchInputs } from '../../src/formats/clang-pch.ts'
import { directoryWith } from '../support/directory-with.ts'
import { lacks } from '../support/needs.ts'

test('pch: the list of inputs is complete or missing', { skip: lacks('clang') }, () => {
  const cwd = realpathSync(directoryWith({ 'a.h': '#include "b.h"\n', 'b.h': 'int b;\n' }))
  for (const isTimed of [true, false]) {
    execFileSync(
      'clang',
      ['a.h', '-o', 'a.pch', ...(isTimed ? [] : ['-Xclang', '-fno-pch-timestamp'])],
      { cwd },
    )
    const bytes = readFileSync(`${cwd}/a.pch`)
    assert.deepEqual(
      new Set(readPchInputs(bytes)),
      new Set(['a.h', 'b.h'].map((name) => ({ path: `${cwd}/${name}`, isTimed }))),
    )
    const end = bytes.indexOf(`${cwd}/b.h`)
    for (let at = 0; at < end; at += 7) {
      assert.equal(readPchInputs(bytes.subarray(0, at)), undefined)
      const damaged = Buffer.from(bytes.subarray(0, end + 500)).fill(255, at, at + 3)
      assert.doesNotThrow(() => readPchInputs(damaged))
    }
  }
})
