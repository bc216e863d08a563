/** A compiler whose work the mesh does, in a build with make that knows nothing of it. */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { RequestView } from '../../src/wire/api.ts'
import { lacks } from '../support/needs.ts'
import { MESH } from '../support/programs.ts'
import { openMesh, startPair, type Desk } from './meshes.ts'

/** Sources of a few lines are compiled here. */
const LONG = `/* ${'a'.repeat(1024)} */\n`
const FILES = {
  Makefile: `program: a.o out/b.o
	$(CC) $^ -o $@
a.o: a.c
	$(CC) -O1 -Wall -Iinc -MMD -c $<
out/b.o: b.c
	mkdir -p out; $(CC) -g -O1 -Iinc -MMD -c $< -o $@
-include a.d out/b.d
`,
  'a.c': `#include "n.h"\n#include <stdio.h>\nint b(void);\nint main(void) { int unused; printf("%d\\n", N + b()); }\n${LONG}`,
  'b.c': `#include "n.h"\nstatic const int n = N;\nint b(void) { return n; }\n${LONG}`,
  'inc/n.h': '#define N 21\n',
}

/** Their warnings need the source, its macros or its comments, or come late in a compile. */
const ODD = {
  'odd.c': `#warning odd
#define LOST(x) do { int lost = (x); } while (0)
int odd(int a) {
  switch (a) {
    case 1: a++; /* fall through */
    case 2: LOST(a);
  }
  return a;
}
static int unused(void) { return 1; }
${LONG}`,
  'late.c': `#include <stdio.h>
void late(char *to) { char b[2]; sprintf(b, "%d", 1234); puts(b); }
${LONG}`,
  'lost.c': `#include <stddef.h>\nint lost(void) { return NULL; }\n${LONG}`,
  'quoted.c': `#define QUOTED(x) #x
const char *quoted(int a) {
  switch (a) {
    case 1: a++; /* fall through */
    case 2: return QUOTED(a /* no part */ b);
  }
  return 0;
}
${LONG}`,
  'silent.c': `int silent;\n${LONG}`,
}
/** Commands, and what is there before each. */
const ALIKE: readonly (readonly [command: string, before?: string])[] = [
  ['$CC -Wall -Wextra -c odd.c'],
  ['$CC -Wall -fdiagnostics-color=always -c odd.c'],
  ['$CC -Wall -O2 -c late.c'],
  ['$CC -Wall -Werror -c odd.c'],
  ['$CC -Werror -c lost.c'],
  ['$CC -Wextra -Werror -c quoted.c'],
  ['$CC -Werror=implicit-fallthrough -c quoted.c'],
  ['$CC -c silent.c -o ./silent.c'],
  ['$CC -MMD -MP -c odd.c -o a.b.o'],
  ['$CC -c silent.c -o link.o', 'ln -s object link.o'],
  ['$CC -c silent.c -o none/silent.o'],
  ['$CC -c silent.c', 'mkdir silent.o'],
]

const OTHER = `#include <stdio.h>
#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
  if (count > 1 && !strcmp(words[1], "--version")) return puts("gcc (Other 1) 1.0") < 0;
  words[0] = "/usr/bin/gcc";
  return execv(words[0], words);
}
`

interface Ended {
  readonly code: number | string
  readonly stdout: string
  readonly stderr: string
}

/** A command of somebody who has `mesh` and a compiler. */
function shell(desk: Desk, command: string, env: Readonly<Record<string, string>> = {}) {
  const options = { cwd: desk.directory, env: { ...process.env, ...desk.env, ...env } }
  return new Promise<Ended>((resolve) => {
    execFile('/bin/sh', ['-c', command], options, (error, stdout, stderr) =>
      resolve({ code: error?.code ?? 0, stdout, stderr }),
    )
  })
}

/** What a command says, and what is in its directory then. */
async function leftBy(desk: Desk, compiler: string, [command, before = '']: (typeof ALIKE)[0]) {
  await shell(
    desk,
    `rm -rf odd; mkdir odd; cp ${Object.keys(ODD).join(' ')} odd; cd odd; ${before}`,
  )
  const { code, stderr } = await shell(desk, `cd odd; ${command}`, { CC: compiler })
  const files = await shell(desk, 'cd odd; ls -l --time-style=+; cksum *')
  return { command, code, stderr, files: files.stdout }
}

test(
  'cc: make builds on the mesh what it would have built here',
  { skip: lacks('gcc', 'make'), timeout: 120_000 },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const { desk } = await startPair(mesh, root, { isSealed: true })
    for (const [path, text] of Object.entries(FILES)) desk.write(path, text)
    const made = ['a.o', 'a.d', 'out/b.o', 'out/b.d', 'program']
    const bytesOf = () => made.map((path) => readFileSync(join(desk.directory, path)))
    const requests = async () => (await desk.ask(z.array(RequestView), '/api/requests')) ?? []

    assert.equal((await shell(desk, 'make CC=gcc')).code, 0)
    const expected = bytesOf()
    for (const path of made) rmSync(join(desk.directory, path))
    const onMesh = `make -j2 CC='${MESH} cc gcc'`
    const built = await shell(desk, onMesh)
    assert.equal(built.code, 0, built.stderr)
    assert.match(built.stderr, /a\.c:4:22: warning: unused variable/)
    for (const [at, bytes] of bytesOf().entries())
      assert(bytes.equals(expected[at] ?? bytes), made[at])
    const states = (await requests()).map(({ name, state }) => `${name} ${state}`)
    assert.deepEqual(states.toSorted(), ['a.o done', 'b.o done'])

    // Make knows which headers each object was made of.
    desk.write('inc/n.h', '#define N 4\n')
    const again = await shell(desk, `${onMesh} && ./program`)
    assert.equal(again.stdout.split('\n').at(-2), '8', again.stderr)
    assert.equal((await requests()).length, 4)

    desk.write('a.c', `int main(void) { return nothing; }\n${LONG}`)
    const [wrong, here] = await Promise.all([
      shell(desk, `${MESH} cc gcc -c a.c`),
      shell(desk, 'gcc -c a.c'),
    ])
    assert.deepEqual(wrong, here)
    assert.equal(wrong.code, 1)

    for (const [path, text] of Object.entries(ODD)) desk.write(path, text)
    for (const row of ALIKE)
      assert.deepEqual(await leftBy(desk, `${MESH} cc gcc`, row), await leftBy(desk, 'gcc', row))

    // A compiler that has another place here, and two that are not those of the worker.
    desk.write('own/gcc', '#!/bin/sh\nexec /usr/bin/gcc -DOWN "$@"\n', 0o755)
    desk.write('other.c', OTHER)
    assert.equal((await shell(desk, 'mkdir bin; gcc other.c -o bin/gcc')).code, 0)
    const near = await shell(desk, `ln -s /usr/bin/gcc .; ${MESH} cc ./gcc -c silent.c`)
    assert.deepEqual([near.code, near.stderr], [0, ''])
    assert.equal((await requests())[0]?.state, 'done')
    const own = await shell(desk, `${MESH} cc own/gcc -c silent.c`)
    assert.equal(own.code, 0)
    assert.match(own.stderr, /^mesh cc: compiled here: own\/gcc is a script, .*\n$/)
    const PATH = `${desk.directory}/bin:${process.env['PATH']}`
    const other = await shell(desk, `rm out/b.o; ${MESH} cc gcc -Iinc -c b.c -o out/b.o`, { PATH })
    assert.equal(other.code, 0)
    assert.match(other.stderr, /compiled here: the mesh has another compiler/)
    assert.notEqual(readFileSync(join(desk.directory, 'out/b.o')).length, 0)

    // What the preprocessor says is told once.
    desk.write('odd.c', `#warning odd\nint odd;\n${LONG}`)
    const odd = await shell(desk, `${MESH} cc gcc -c odd.c`, { PATH })
    assert.equal(odd.stderr.match(/warning: #warning odd/g)?.length, 1, odd.stderr)

    await root.stop()
    const cutOff = await shell(desk, `${MESH} cc gcc -Iinc -c b.c`)
    assert.deepEqual(
      [cutOff.code, cutOff.stderr],
      [0, 'mesh cc: compiled here: the root cannot be reached\n'],
    )

    const alone = await shell(desk, `${MESH} cc gcc -Iinc -c b.c`, { MESH_SOCKET: '/nonexistent' })
    assert.deepEqual(
      [alone.code, alone.stderr],
      [
        0,
        'mesh cc: compiled here: the mesh daemon is not running on this machine (start it: mesh-node)\n',
      ],
    )
  },
)
