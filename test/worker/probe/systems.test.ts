/** Probing which systems' binaries run on this machine, using real test programs. */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { chmod, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { findTool } from '../../../src/io/fs/tool-path.ts'
import { parseElf } from '../../../src/formats/elf.ts'
import {
  probeAllSystems,
  probeSystems,
  systemOfKernel,
  type SystemsProbeResult,
} from '../../../src/worker/probe/systems.ts'
import { binfmtRegistrationLine } from '../../../src/worker/probe/emulators.ts'
import { PROBE_ELF_TARGETS } from '../../../src/worker/probe/trial-program.ts'
import { lacks } from '../../support/needs.ts'
import { makeRoot, programOf } from './roots.ts'

test('systems: each test program is a static ELF executable for its system', () => {
  for (const system of PROBE_ELF_TARGETS.keys()) {
    const elf = parseElf(programOf(system))
    assert.equal(elf?.system, system)
    assert.equal(elf.kind, 'executable')
    assert.equal(elf.interpreter, undefined)
  }
})

test('systems: the native system is found, and the probe leaves no files', async () => {
  await using root = await makeRoot()
  const found = await probeSystems({ directory: root.path })
  assert.equal(found[0]?.how, 'native')
  assert.equal(found[0].system, systemOfKernel())
  assert.deepEqual(await readdir(root.path), [])
})

test('systems: uname machine names map to system names', () => {
  assert.equal(systemOfKernel('x86_64'), 'x86_64-linux')
  assert.equal(systemOfKernel('i586'), 'i686-linux')
  assert.equal(systemOfKernel('armv8l'), 'armv7l-linux')
  assert.equal(systemOfKernel('ppc64le'), 'powerpc64le-linux')
})

/** A system that this machine cannot run natively. */
const FOREIGN = systemOfKernel() === 's390x-linux' ? 'aarch64-linux' : 's390x-linux'
const EMULATOR = FOREIGN === 's390x-linux' ? 'qemu-s390x-static' : 'qemu-aarch64-static'

test(
  'systems: an installed emulator works without a global binfmt registration @tools',
  { skip: lacks('qemu-aarch64-static', 'unshare') },
  async (t) => {
    const [emulator, unshare] = [findTool(EMULATOR), findTool('unshare')]
    assert(emulator !== undefined && unshare !== undefined)
    const found = await probeAllSystems()
    const foreign = found.runnable.find(({ system }) => system === FOREIGN)
    const why = found.others.find(({ system }) => system === FOREIGN)?.why
    // Kernels before 6.7 support only global registrations.
    if (foreign === undefined && /mount: .*(?:permission|permitted)/.test(why ?? '')) {
      t.skip(`this kernel has no private registrations: ${why}`)
      return
    }
    assert.equal(foreign?.how, 'emulated', why)
    if (foreign.registration !== undefined) {
      assert.equal(foreign.interpreter, emulator)
      assert.match(foreign.registration, /^:mesh-[a-z0-9_-]+:M::(?:\\x[0-9a-f]{2}){20}:/)
    }
  },
)

test('systems: without emulators, each foreign system is rejected with a reason', async () => {
  await using empty = await makeRoot()
  const { runnable, others } = await probeAllSystems({
    root: empty.path,
    searchPath: empty.path,
  })
  for (const { how } of runnable) assert.notEqual(how, 'emulated')
  assert.equal(runnable.length + others.length, PROBE_ELF_TARGETS.size)
  const why = others.find(({ system }) => system === FOREIGN)?.why
  assert.equal(why, 'neither registered with the kernel nor is qemu-user-static installed')
  // A 32-bit binary that the kernel rejects must not be run as a shell script.
  assert.deepEqual(
    others.filter((other) => /trial|syntax/i.test(other.why)),
    [],
  )
})

test('systems: a binfmt registration with a missing interpreter is rejected with a reason', async () => {
  await using root = await makeRoot({
    'proc/sys/fs/binfmt_misc/status': 'enabled\n',
    'proc/sys/fs/binfmt_misc/register': '',
    'proc/sys/fs/binfmt_misc/gone': `enabled
interpreter /usr/bin/no-such-emulator
flags: OC
offset 0
magic ${programOf(FOREIGN).subarray(0, 20).toString('hex')}
mask ${'ff'.repeat(20)}
`,
  })
  const { runnable, others } = await probeAllSystems({ root: root.path, searchPath: root.path })
  assert(!runnable.some(({ system }) => system === FOREIGN))
  const why = others.find(({ system }) => system === FOREIGN)?.why ?? ''
  assert.match(why, /^registered as gone for \/usr\/bin\/no-such-emulator \(flags OC\): /)
  assert.match(why, /nor is qemu-user-static installed$/)
})

test(
  "systems: a fake emulator that only mimics the test program's exit is rejected @tools",
  { skip: lacks('unshare') },
  async () => {
    await using root = await makeRoot()
    // As an emulator it receives arguments, which the real test program does not.
    const liar = join(root.path, EMULATOR)
    await writeFile(liar, programOf(systemOfKernel()))
    await chmod(liar, 0o755)
    const { others } = await probeAllSystems({ root: root.path, searchPath: root.path })
    const why = others.find(({ system }) => system === FOREIGN)?.why ?? ''
    assert.match(why, /is installed, but: /)
  },
)

test(
  'systems: emulation through a per-build binfmt_misc is not offered without user namespaces @tools',
  { skip: lacks('unshare') },
  async (t) => {
    const unshare = findTool('unshare')
    assert(unshare !== undefined)
    const child = join(import.meta.dirname, 'probe-child.ts')
    const forbid = 'echo 0 > /proc/sys/user/max_user_namespaces && exec "$@"'
    const node = [process.execPath, child]
    let stdout: string
    try {
      const ran = await promisify(execFile)(unshare, [
        ...['--user', '--map-root-user', '--', '/bin/sh', '-c', forbid, 'sh', ...node],
      ])
      stdout = ran.stdout
    } catch (error) {
      t.skip(`this machine lets nobody make a user namespace to forbid others in: ${String(error)}`)
      return
    }
    const told: { systems: SystemsProbeResult; user: { ok: boolean; why: string } } =
      JSON.parse(stdout)
    assert.equal(told.user.ok, false)
    assert.match(told.user.why, /^unshare --user --map-root-user: unshare: /)
    const emulated = told.systems.runnable.filter(
      ({ how, registration }) => how === 'emulated' && registration !== undefined,
    )
    assert.deepEqual(emulated, [])
    assert.equal(told.systems.runnable[0]?.how, 'native')
  },
)

/** Simulates a global registration in a private namespace, then runs the remaining arguments. */
const REGISTERED = `mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc || exit 3
printf %s "$1" > /proc/sys/fs/binfmt_misc/register || exit 3
shift
exec "$@"`

test(
  'systems: a global binfmt registration is used only if it works inside any root file system @tools',
  { skip: lacks('qemu-aarch64-static', 'unshare') },
  async (t) => {
    const [emulator, unshare] = [findTool(EMULATOR), findTool('unshare')]
    assert(emulator !== undefined && unshare !== undefined)
    const child = join(import.meta.dirname, 'probe-child.ts')
    const line = binfmtRegistrationLine(FOREIGN, { path: emulator, flags: 'F' })
    for (const [registration, isForAll] of [
      [line, true],
      [line.replace(/F$/, ''), false],
      [line.replace(emulator, '/no/such/emulator').replace(/F$/, ''), false],
    ] as const) {
      let stdout: string
      try {
        const ran = await promisify(execFile)(unshare, [
          ...['--user', '--map-root-user', '--mount', '--', '/bin/sh', '-c', REGISTERED, 'sh'],
          ...[registration, process.execPath, child],
        ])
        stdout = ran.stdout
      } catch (error) {
        t.skip(`this kernel has no private registrations: ${String(error)}`)
        return
      }
      const { systems }: { systems: SystemsProbeResult } = JSON.parse(stdout)
      const found = systems.runnable.find(({ system }) => system === FOREIGN)
      assert.equal(found?.how, 'emulated')
      assert.equal(found.registration === undefined, isForAll, found.why)
    }
  },
)
