/**
 * Runs the tests of mesh-client and mesh-serve again, with both built with AddressSanitizer and UBSan.
 *
 * Tests give the programs their own environment, and often ignore their stderr and status. So the programs have a
 * directory for reports compiled in, and any file in it is a failure.
 */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { ROOT } from '../../runner/checkout.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { lacks } from '../../support/needs.ts'
import { INSTALLATION_ENV, PROGRAMS } from '../../support/programs.ts'

const TESTS = [
  'test/cli/warm/mesh-serve.test.ts',
  'test/cli/warm/shared-rules.test.ts',
  'test/cli/warm/warm.test.ts',
  'test/compile/build-tools.test.ts',
  'test/compile/node-starts.test.ts',
]
const FLAGS = [
  ...['-g', '-O1', '-fsanitize=address,undefined', '-fno-sanitize-recover=all'],
  // As shared libraries, UBSan ignores `log_path`, and AddressSanitizer refuses to run under LD_PRELOAD.
  ...['-static-libasan', '-static-libubsan'],
  // The runtime of gcc 12 cannot place its shadow memory beside a program at a highly random address.
  '-no-pie',
]
const options = { skip: lacks('bash', 'gcc', 'make') }
const run = promisify(execFile)

/** Compiles a program that writes its reports to `reports` in `directory`. */
async function compile(directory: string, source: string, program: string): Promise<void> {
  const reports = join(directory, 'reports')
  mkdirSync(reports, { recursive: true })
  // The programs leave their memory to exec or exit. The limit of core files is one of those that a build inherits.
  const settings = JSON.stringify(`log_path=${reports}/report:detect_leaks=0:disable_coredump=0`)
  const defaults = `${program}-options.c`
  const lines = ['asan', 'ubsan'].map(
    (name) => `const char *__${name}_default_options(void) { return ${settings}; }\n`,
  )
  writeFileSync(defaults, lines.join(''))
  await run('gcc', [...FLAGS, '-o', program, source, defaults])
}

const reportsIn = (directory: string): string =>
  readdirSync(join(directory, 'reports'))
    .map((name) => readFileSync(join(directory, 'reports', name), 'utf8'))
    .join('\n')

test('sanitizers: each leaves a report, whatever the environment is', options, async () => {
  using directory = temporaryDirectory()
  const [source, program] = [join(directory.path, 'faults.c'), join(directory.path, 'faults')]
  writeFileSync(
    source,
    `#include <stdlib.h>
    int main(int count, char **words) {
      char *volatile bytes = malloc(1);
      free(bytes);
      return words[1] == NULL ? *bytes : 1 << 16 * count;
    }`,
  )
  await compile(directory.path, source, program)
  for (const args of [[], ['shift']]) await assert.rejects(run(program, args, { env: {} }))
  assert.match(reportsIn(directory.path), /heap-use-after-free/)
  assert.match(reportsIn(directory.path), /shift exponent 32/)
})

test('sanitizers: the tests of the C clients pass without a report', options, async () => {
  using directory = temporaryDirectory()
  const installation = join(directory.path, 'mesh')
  cpSync(join(PROGRAMS, '..'), installation, { recursive: true, verbatimSymlinks: true })
  for (const name of ['mesh-client', 'mesh-serve']) {
    const stem = join(installation, 'dist/cli/warm', name)
    await compile(directory.path, `${stem}.c`, `${stem}-${process.arch}`)
  }
  // Tests with the tag for tools add much CPU time, and little C code.
  const args = ['--test', '--test-reporter=spec', '--test-skip-pattern=@tools', ...TESTS]
  const env = { ...process.env, NODE_TEST_CONTEXT: undefined, [INSTALLATION_ENV]: installation }
  const { stdout } = await run(process.execPath, args, { cwd: ROOT, env }).catch(
    (failure: { readonly stdout: string }) => failure,
  )
  assert.equal(reportsIn(directory.path), '')
  assert.match(stdout, /^ℹ tests ([1-9]\d*)\nℹ suites \d+\nℹ pass \1$/m, stdout)
})
