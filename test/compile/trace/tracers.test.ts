/** The tracers change only together with their version, and do not change what the dynamic loader finds. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { globSync, readFileSync, truncateSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { isPureSymbol } from '../../../src/compile/plugins/pure-symbols.ts'
import { findTracer } from '../../../src/compile/trace/tracer.ts'
import { TRACER, TRACERS } from '../../../src/install/tracers.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { directoryWith } from '../../support/directory-with.ts'
import { lacks } from '../../support/needs.ts'
import { DIST } from '../../support/programs.ts'

test('tracers: the version belongs to these sources', () => {
  const texts = [...new Set(TRACERS.flatMap(({ sources }) => sources))].map((path) =>
    readFileSync(join(import.meta.dirname, '../../../src/worker', path)),
  )
  assert.equal(
    `${TRACER.name} ${sha256(Buffer.concat(texts)).slice(0, 12)}`,
    'mesh-trace-3.so a5a4979e6416',
    'raise TRACE_VERSION if any compile can give another trace now, and then update this test',
  )
})

test(
  'tracers: a damaged one in the local cache is built again',
  { skip: lacks('cc') },
  async () => {
    const cache = directoryWith({})
    const path = await findTracer(cache)
    const bytes = readFileSync(path)
    truncateSync(path, 10_000)
    assert.deepEqual(readFileSync(await findTracer(cache)), bytes)
  },
)

test('tracers: dlopen and dlsym still see their caller', { skip: lacks('cc') }, () => {
  const cwd = directoryWith({
    'own.c': 'int is_last(void) { return !dlsym(RTLD_NEXT, "is_last"); }',
    'main.c':
      'int is_last(void); int main(void) { printf("%d %d", is_last(), !!dlopen("late.so", RTLD_NOW)); }',
  })
  const cc = 'cc -D_GNU_SOURCE -include dlfcn.h -include stdio.h'
  execFileSync(
    'sh',
    [
      '-c',
      `${cc} -shared -fPIC own.c -o own.so && cp own.so late.so && ${cc} main.c ./own.so -ldl -Wl,--enable-new-dtags,-rpath,$PWD`,
    ],
    { cwd },
  )
  const printed = globSync(`${DIST}/worker/sandbox/*/mesh-trace*.so`).map((LD_PRELOAD) =>
    execFileSync(join(cwd, 'a.out'), { cwd, env: { LD_PRELOAD }, encoding: 'utf8' }),
  )
  assert.deepEqual(printed, ['1 1', '1 1', '1 1'])
})

test('tracers: functions that ask the machine are not pure', () => {
  const names = `glob64 scandir nftw ctime strftime clock times getlogin sysinfo statvfs getxattr readlinkat __realpath_chk
    system popen vfork clone posix_spawn dlmopen dlvsym environ stdin setlocale iconv_open _ZNSt6chrono3_V212system_clock3nowEv`
  assert.deepEqual(names.split(/\s+/).filter(isPureSymbol), [])
  assert(['__memcpy_chk', '__isoc23_strtol', 'pread64', 'fputs_unlocked'].every(isPureSymbol))
})
