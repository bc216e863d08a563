/** The replacement for `-march=native` gives this machine's object when the compiler's driver runs on another CPU. @tools */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { parseCompileCommand } from '../../../../src/compile/cc/command/compile-command.ts'
import { NATIVE_SPECS_IN_IMAGE } from '../../../../src/compile/cc/inputs/native-cpu.ts'
import { probeToolchain } from '../../../../src/compile/cc/inputs/toolchain.ts'
import { findTracer } from '../../../../src/compile/trace/tracer.ts'
import { directoryWith } from '../../../support/directory-with.ts'
import { lacks } from '../../../support/needs.ts'

const ON_OLD_CPU = ['qemu-x86_64-static', '-cpu', 'core2duo']

for (const compiler of process.arch === 'x64' ? (['gcc', 'clang'] as const) : [])
  test(
    `cc: ${compiler} -march=native does not depend on the worker's CPU`,
    // One package has the emulators for all architectures.
    { skip: lacks(compiler, 'qemu-aarch64-static') },
    async () => {
      const cwd = directoryWith({ 'a.c': 'int f(unsigned a) { return __builtin_popcount(a); }\n' })
      const found = `/usr/bin/${compiler}`
      const words = [found, '-g', '-march=native', '-c', 'a.c']
      const command = parseCompileCommand(words, cwd) ?? assert.fail()
      const tracer = await findTracer(cwd)
      const { nativeCpu } = await probeToolchain({ cwd, env: process.env }, command, {
        found,
        tracer,
      })
      assert(nativeCpu !== undefined)
      writeFileSync(join(cwd, 'native'), nativeCpu.specs ?? '')
      const added = nativeCpu.words.map((word) => word.replace(NATIVE_SPECS_IN_IMAGE, './native'))
      const objectOf = ([program = '', ...rest]: readonly string[]): Buffer => {
        execFileSync(program, rest, { cwd, stdio: 'pipe' })
        return readFileSync(join(cwd, 'a.o'))
      }
      assert.notDeepEqual(objectOf([...ON_OLD_CPU, ...words]), objectOf(words))
      assert.deepEqual(objectOf([...ON_OLD_CPU, ...words, ...added]), objectOf(words))
    },
  )
