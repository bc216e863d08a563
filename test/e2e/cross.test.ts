/**
 * One derivation for another system, built both ways: by the cross compiler of the machine, and with no
 * cross compiler in an emulated userland. Both programs run, and the attempts say which way they were made.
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
/** The compiler is a program of the machine, in the middle of an emulated userland. */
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

/** Without a header, which an emulated compiler reads slowly. */
const SOURCE = `int printf(const char *, ...);
int main(void) { printf("hello of %d bits\\n", 8 * (int)sizeof(void *)); return 0; }
`

/** Most of a userland that no compiler reads: devices, documents, headers, sanitizers, tables of characters. */
const UNREAD =
  /^\/(?:dev|var|usr\/(?:share|include)|usr\/lib\/[^/]+\/(?:gconv|gprofng|ldscripts|perl[^/]*))(?:\/|$)|\/(?:lto|lib[a-z]*san|libgprofng|libstdc)|-lto-dump|-dwp|\.gold$/
/** Of two hundred programs those of the compiler, of the derivations and of `mesh run`. */
const USED =
  /^\/usr\/bin\/(?:sh|dash|chmod|cp|find|head|mkdir|mv|od|sed|sort|tail|touch|uname|(?:aarch64-linux-gnu-)?(?:gcc|as|ld)(?:-\d+|\.bfd)?)$/

/** Copies what a compiler needs: images are hashed, sent and laid out file by file. */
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

/** The program runs in an emulated image, and says what it is. */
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

/** The machine's own cross compiler, laid over the emulated userland, takes the place of the emulated one. */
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
  { skip, timeout: 600_000 },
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
      // Another source each time: what either way gave would do for the other.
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

      // A machine that runs both has it from the cache, for the mesh keeps what either way gave.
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
