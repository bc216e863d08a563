/**
 * Builds one derivation for another system in two ways: with the host's cross compiler, and in an emulated userland.
 * Both programs must run, and each attempt must record which way was used.
 */
import assert from 'node:assert/strict'
import { cp } from 'node:fs/promises'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { readElf } from '../../src/formats/elf.ts'
import { ARM64, lacks } from '../support/needs.ts'
import { openMesh, submitted, type Desk } from './meshes.ts'

const GRAPH = `mesh = 1
[derivation.hello]
system = "aarch64-linux"
builder = "/bin/sh"
args = ["-c", 'mkdir $out && $CC -static "$src/hello.c" -o $out/hello && uname -m > $out/built-on']
env = { CC = "gcc" }
inputs.src = { path = "src" }
needs = { image = "arm64", tools = ["aarch64-linux-gnu-gcc"] }

[[derivation.hello.when]]
host = "x86_64-linux"
image = []
env = { CC = "aarch64-linux-gnu-gcc" }
`
/** Uses a native cross compiler inside an emulated userland. */
const QUICK = `mesh = 1
[derivation.quick]
system = "aarch64-linux"
builder = "/bin/sh"
args = ["-c", 'mkdir $out && $CC -static "$src/hello.c" -o $out/hello && uname -m > $out/built-on && head -c 19 /usr/bin/$CC | tail -c 1 | od -An -tx1 > $out/compiler']
env = { CC = "gcc" }
inputs.src = { path = "src" }
needs = { image = "arm64" }

[[derivation.quick.when]]
host = "aarch64-linux"
machine = "x86_64-linux"
image = ["cross", "arm64"]
env = { CC = "aarch64-linux-gnu-gcc" }
`
/** `e_machine` of x86-64 (elf(5)). */
const X86_64 = '3e'

/** Includes no headers, because an emulated compiler reads them slowly. */
const SOURCE = `int printf(const char *, ...);
int main(void) { printf("hello of %d bits\\n", 8 * (int)sizeof(void *)); return 0; }
`

/** Large parts of a userland that the compiler does not need: devices, docs, headers, sanitizers, charset tables. */
const UNREAD =
  /^\/(?:dev|var|usr\/(?:share|include)|usr\/lib\/[^/]+\/(?:gconv|gprofng|ldscripts|perl[^/]*))(?:\/|$)|\/(?:lto|lib[a-z]*san|libgprofng|libstdc)|-lto-dump|-dwp|\.gold$/
/** The programs that the compiler, the derivations and `mesh run` need. */
const USED =
  /^\/usr\/bin\/(?:sh|dash|chmod|cp|find|head|mkdir|mv|od|sed|sort|tail|touch|uname|(?:aarch64-linux-gnu-)?(?:gcc|as|ld)(?:-\d+|\.bfd)?)$/

/** Copies only the files the compiler needs, because images are hashed, sent and materialized file by file. */
async function copyCompiler(userland: string, to: string): Promise<void> {
  const isRead = (path: string): boolean => {
    const inside = path.slice(userland.length)
    return inside.startsWith('/usr/bin/') ? USED.test(inside) : !UNREAD.test(inside)
  }
  await cp(userland, to, { recursive: true, verbatimSymlinks: true, filter: isRead })
}

const skip =
  process.arch === 'x64'
    ? lacks('an arm64 userland', 'aarch64-linux-gnu-gcc', 'qemu-aarch64-static')
    : 'this machine is not x86_64'

/** Runs the built program in an emulated image and returns its output. */
async function runs(desk: Desk, directory: string): Promise<string> {
  const ran = await desk.mesh(
    'run',
    '--image',
    'arm64',
    '-i',
    `${directory}/hello/hello`,
    '--',
    `${directory}/hello/hello`,
  )
  assert.equal(ran.code, 0, ran.stderr)
  return ran.stdout
}

/** Checks that the host's cross compiler, layered over the emulated userland, replaces the emulated compiler. */
async function replaces(desk: Desk): Promise<void> {
  const captured = await desk.mesh(
    'image',
    'capture',
    '--no-base',
    'aarch64-linux-gnu-gcc',
    '--name',
    'cross',
  )
  assert.equal(captured.code, 0, captured.stderr)
  desk.write('quick.mesh.toml', QUICK)
  const built = await desk.mesh('submit', 'quick.mesh.toml', '--json', '-o', 'quick')
  assert.equal(built.code, 0, built.stdout + built.stderr)
  assert.equal(desk.read('quick/quick/built-on').trim(), 'aarch64')
  assert.equal(desk.read('quick/quick/compiler').trim(), X86_64)
  const [attempt] = (await desk.job('quick')).attempts
  assert.equal(attempt?.machine, 'x86_64-linux')
  const elf = readElf(join(desk.directory, 'quick/quick/hello'))
  assert.equal(elf?.system, 'aarch64-linux')
}

test(
  'cross: a derivation for aarch64 is built by the cross compiler and in an emulated userland',
  { skip },
  async (t: TestContext) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const desk = mesh.desk(root)
    const userland = join(mesh.directory, 'arm64')
    await copyCompiler(ARM64, userland)
    const put = await desk.mesh('image', 'put', 'arm64', userland)
    assert.equal(put.code, 0, put.stderr)
    const made = new Map<string, string>()
    for (const [way, systems] of [
      ['cross', 'x86_64-linux'],
      ['emulated', 'aarch64-linux'],
    ] as const) {
      const worker = await mesh.start({
        name: way,
        hasEmulators: true,
        role: 'worker,store',
        listen: 'none',
        parents: [root],
        args: ['--system', systems],
      })
      await desk.untilReady(way)
      // Change the source each time. Otherwise the second build would be a cache hit.
      desk.write('src/hello.c', `// ${way}\n${SOURCE}`)
      desk.write('graph.mesh.toml', GRAPH)
      const built = await desk.mesh('submit', 'graph.mesh.toml', '--json', '-o', way)
      assert.equal(built.code, 0, built.stdout + built.stderr)
      assert.equal(submitted(built).jobs.built, 1)
      const elf = readElf(join(desk.directory, way, 'hello/hello'))
      assert.equal(elf?.system, 'aarch64-linux')
      const [attempt] = (await desk.job('hello')).attempts
      assert.equal(attempt?.arch, way === 'cross' ? 'x86_64' : 'aarch64', JSON.stringify(attempt))
      assert.match(attempt?.environment ?? '', way === 'cross' ? /namespace/ : /image/)
      made.set(way, desk.read(`${way}/hello/built-on`).trim())

      // The result is cached whichever way it was built.
      const again = await desk.mesh('submit', 'graph.mesh.toml', '--json', '-o', way)
      assert.equal(
        submitted(again).jobs.cached,
        1,
        again.stdout + again.stderr + (await desk.mesh('jobs')).stdout,
      )
      if (way === 'cross') await worker.stop()
    }
    for (const way of made.keys()) assert.equal(await runs(desk, way), 'hello of 64 bits\n')
    await replaces(desk)
    assert.deepEqual(
      [...made],
      [
        ['cross', 'x86_64'],
        ['emulated', 'aarch64'],
      ],
    )
  },
)
