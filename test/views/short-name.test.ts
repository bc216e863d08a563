/** Tests the display names of jobs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { matchesGlob } from '../../src/base/glob.ts'
import { derivationOf } from '../../src/compile/job/derivation.ts'
import { hashedNameGlob, shortName } from '../../src/views/short-name.ts'

test('short-name: a compile job is shown by its object file', () => {
  for (const object of ['util.o', 'a-b.cc.obj', 'check-cc', 'check-g++-12', 'check-clang'])
    for (let at = 0; at < 20; at++) {
      const job = {
        words: [`${at}`],
        cwd: '/',
        env: {},
        outputDirectories: [],
        layers: [],
        images: [],
      }
      const { name } = derivationOf(job, `out/${object}`).derivation
      assert.equal(shortName(name), object)
      assert(matchesGlob(hashedNameGlob(object), name))
    }
})

test('short-name: an action is shown by its target and mnemonic', () => {
  assert.equal(shortName('app_main.CppCompile-k3m9qx2vwb'), 'app_main.CppCompile')
})

test('short-name: a job name without a hash suffix is not shortened', () => {
  for (const name of ['risk-assessment', 'check-risk-assessment', 'zlib-1.3-x86_64', 'util.o'])
    assert.equal(shortName(name), name)
})
