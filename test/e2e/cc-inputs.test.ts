/** What a plug-in uses is in the key or prevents caching, and nothing private reaches a node. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { DIST } from '../support/programs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, shell, succeeds } from './compiles.ts'
import { openMesh } from './meshes.ts'

const HEADERS = ['dirent', 'glob', 'stdio', 'stdlib', 'time', 'sys/stat']
  .map((name) => `-include ${name}.h`)
  .join(' ')

test('cc: inputs', { skip: lacks('bash', 'gcc', 'clang-22', 'ld.lld-22') }, async (t) => {
  await using mesh = await openMesh(t)
  const desk = mesh.desk(await mesh.start({ name: 'solo', role: 'root,store,worker' }))
  await desk.untilReady('solo')
  using _ = withWarmProcess(desk)
  const isOnNode = async (text: string) =>
    (
      await shell(
        desk,
        `find ${mesh.directory}/solo -type f -size -2000k -exec grep -lF ${text} {} +`,
      )
    ).stdout !== ''
  const reasonsOf = async (command: string, env = {}) => {
    await succeeds(desk, `mesh with -- ${command}`, env)
    return (await lastBuild(desk)).local
      .map(({ reason }) => reason.replace(`${desk.directory}/`, ''))
      .join()
  }
  const makePlugin = (expression: string) => {
    desk.write(
      'p.c',
      `int plugin_is_GPL_compatible; int plugin_init(void) { return 0; }
      __attribute__((constructor)) void start(void) { fprintf(stderr, "%ld", (long)(${expression})); }`,
    )
    return succeeds(desk, `gcc ${HEADERS} -shared -fPIC p.c -o p.so`)
  }
  desk.write('a.c', 'int a;\n')

  for (const [compiler, expression, reason] of [
    ['gcc', '({ extern char *xstrdup(const char *); *xstrdup("a"); })', ''],
    ['gcc', 'time(0)', 'it reads the clock'],
    ['gcc', 'glob("*", 0, 0, &(glob_t){0})', 'it loads p.so, whose use of glob cannot be traced'],
    ['gcc', '!getenv("HOME")', 'HOME is set'],
    ['gcc', '!opendir(".")', 'it uses ., which mesh did not foresee'],
    [
      'gcc',
      'stat("a.c", &(struct stat){0})',
      'it loads p.so, which may use the times or permissions of files',
    ],
    ['clang-22', '!fopen("p.c", "r")', 'it uses p.c, which mesh did not foresee'],
  ] as const)
    await t.test(`a plug-in of ${compiler} with ${expression}`, async () => {
      await makePlugin(expression)
      assert.equal(await reasonsOf(`${compiler} -fplugin=./p.so -c a.c`), reason)
    })

  await t.test('a variable with a hyphen and a dot reaches the compiler on a worker', async () => {
    desk.write('specs', '*cc1:\n+ -DN=%:getenv(my-app.n 0)\n')
    desk.write('n.c', 'char n[N];\n')
    const { stdout } = await succeeds(
      desk,
      `env my-app.n=7 setsid -w ${process.execPath} ${DIST}/cli/main.js cc gcc -specs=specs -S n.c; cat n.s`,
    )
    assert.match(stdout, /\.size\sn, 70/)
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { remote: 1 })
  })

  await t.test('only what a compile uses, or what is plainly source, is uploaded', async () => {
    for (const name of ['a.pem', 'b.txt', 'c.bin', 'd.txt', 'secrets.h', 'undefined'])
      desk.write(name, `PRIVATE-${name}`)
    desk.write('table.txt', '1 /* ASKED-FOR */')
    desk.write(
      'guess.c',
      String.raw`#if 0
      #embed "a.pem"
      #include "b.txt"
      #include "secrets.h"
      asm(".incbin \"c.bin\"");
      #line 1 "d.txt"
      #endif
      int a =
      #include "table.txt"
      ;`,
    )
    assert.equal(await reasonsOf('gcc -fsanitize=undefined -c guess.c'), '')
    assert.deepEqual([await isOnNode('ASKED-FOR'), await isOnNode('PRIVATE-')], [true, false])
  })

  await t.test('a precompiled header and bitcode that have a secret stay here', async () => {
    desk.write('t.h', 'const char *token = T;\n')
    desk.write(
      'main.c',
      'extern const char *token; int main(int n, char **words) { return token[n]; }\n',
    )
    for (const command of ['clang-22 t.h -o t.pch', 'clang-22 -O2 -flto=thin -xc -c t.h -o t.o'])
      assert.equal(
        await reasonsOf(`${command} -DT=\\"$API_TOKEN\\"`, { API_TOKEN: 'TAINT-of-some-length' }),
        'it reads API_TOKEN, which may be a secret',
      )
    await succeeds(desk, 'mesh cc --clear; ar rcS libt.a t.o')
    assert.equal(
      await reasonsOf('clang-22 -include-pch t.pch -c a.c'),
      'it reads t.pch, which may be a secret',
    )
    await succeeds(
      desk,
      `clang-22 -O2 -flto=thin -c main.c && mesh with --thinlto -- clang-22 -O2 -flto=thin -fuse-ld=lld main.o libt.a`,
    )
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { local: 2 })
    assert.equal(await isOnNode('TAINT-'), false)
  })

  await t.test('a package whose tracer has other bytes gets hits', async () => {
    await succeeds(
      desk,
      `setsid -w mesh cc gcc -c a.c; mkdir other; cp -a ${DIST}/../. other
      for tracer in other/dist/worker/sandbox/*/mesh-trace*.so; do echo >>$tracer; done`,
    )
    for (const [prepare, outcome] of [
      ['true', 'localHit'],
      ['mesh cc --clear', 'remoteHit'],
    ] as const) {
      await succeeds(desk, `${prepare}; MESH_WARM=0 setsid -w other/bin/mesh cc gcc -c a.c`)
      assert.deepEqual(outcomesOf(await lastBuild(desk)), { [outcome]: 1 })
    }
  })
})
