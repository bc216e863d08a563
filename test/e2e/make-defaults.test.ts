/** `mesh make` as a new user runs it: with the resident client and local compiles, which other tests turn off. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withWarmProcess } from '../support/warm-process.ts'
import { succeeds } from './compiles.ts'
import { openMesh, startPair } from './meshes.ts'

const NAMES = ['a', 'b', 'c', 'd', 'e', 'f']
const MADE = 'cksum *.o program; ./program'

test('make with default settings: objects equal those of plain make, also from the cache and after an edit', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const { desk } = await startPair(mesh, root, { isSealed: true })
  using warm = withWarmProcess(desk)
  delete desk.env['MESH_CC_LOCAL_CPUS']
  // Very short sources count as configure probes, which always compile locally.
  const padding = `/* ${'a'.repeat(1024)} */\n`
  for (const name of NAMES)
    desk.write(`${name}.c`, `#include "n.h"\nint ${name}(void) { return N; }\n${padding}`)
  desk.write(
    'main.c',
    `#include <stdio.h>\n${NAMES.map((name) => `int ${name}(void);\n`).join('')}
int main(void) { printf("%d\\n", ${NAMES.map((name) => `${name}()`).join(' + ')}); }\n${padding}`,
  )
  desk.write('Makefile', `program: main.o ${NAMES.join('.o ')}.o\n\t$(CC) $^ -o $@\n`)

  for (const value of [1, 7]) {
    desk.write('n.h', `#define N ${value}\n`)
    const plain = await succeeds(desk, `make -sB; ${MADE}; rm *.o program`)
    assert(plain.stdout.endsWith(`\n${value * NAMES.length}\n`), plain.stdout)
    for (const run of ['first', 'again']) {
      const built = await succeeds(desk, `mesh make -sj; ${MADE}; rm *.o program`)
      assert.equal(built.stdout, plain.stdout, run)
      assert.match(built.stderr, /: make: 7 compiles/)
      assert.doesNotMatch(built.stderr, /^mesh: /m)
    }
  }
  assert.notEqual(warm.pid(), undefined)
})
