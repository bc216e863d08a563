/** VM builds with real packages, custom kernels and real clients, and their failure modes. */
import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { appendFileSync, cpSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { descendantsOf } from '../../src/proc/process-tree.ts'
import { Bazel } from '../e2e/bazel/bazel.ts'
import { freePort, openMesh, submitted, tcp, until, type Daemon } from '../e2e/meshes.ts'
import { openNix } from '../e2e/nix/nix.ts'
import {
  AS_ROOT,
  BOOT_MS,
  build,
  built,
  graphAt,
  IN_BOX,
  IN_VM,
  lacksGuests,
  makeBox,
  scripted,
  untilClean,
  untilGuests,
  WITH_GUESTS,
} from '../e2e/vm/guests.ts'
import { ARM64, ARM64_KERNEL, GUEST_KERNEL, GUEST_TOOLS, lacks } from '../support/needs.ts'
import { MESH, MESH_NODE } from '../support/programs.ts'

const FETCH = join(import.meta.dirname, '../../bench/redis/fetch.sh')
const ALONE = { name: 'one', role: 'root,worker,store', cpus: 2, isProcess: true }
const SLEEP = 'echo begun; sleep 1000'

function qemusOf({ pid }: Daemon): number[] {
  const isQemu = (one: number): boolean => {
    try {
      return readFileSync(`/proc/${one}/comm`, 'utf8').startsWith('qemu-system')
    } catch {
      return false // the process has exited
    }
  }
  return descendantsOf(pid).filter(isQemu)
}

/** Waits for the test boot in the worker's log, since relays and older roots do not forward VM facts. */
const untilTried = ({ directory }: Daemon) =>
  until(
    'the trial boot',
    async () =>
      readFileSync(`${directory}.log`, 'utf8').includes('a guest has booted') || undefined,
    BOOT_MS,
  )

function isAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0)
  } catch {
    return false
  }
}

test(
  'vm: real packages build in guests',
  {
    skip:
      lacksGuests ||
      lacks(
        'a userland for guests',
        'an arm64 userland',
        'a kernel for arm64 guests',
        'aarch64-linux-gnu-gcc',
      ),
  },
  async (t) => {
    await using mesh = await openMesh(t)
    const desk = mesh.desk(await mesh.start({ ...ALONE, hasEmulators: true, args: WITH_GUESTS }))
    execFileSync(FETCH, [desk.directory, 'bzip2'], { stdio: 'ignore' })
    for (const [name, path] of Object.entries({
      tools: GUEST_TOOLS,
      arm: ARM64,
      'arm-kernel': ARM64_KERNEL,
    }))
      assert.equal((await desk.mesh('image', 'put', name, path)).code, 0)
    await untilGuests(desk, 'one', 'aarch64-linux')
    const source = 'inputs.src = { path = "bzip2" }'

    await t.test(
      'bzip2 passes its tests and is identical to a sandboxed build in the same image',
      async () => {
        const script = 'cp -r $src/. .; chmod -R u+w .; make all test; make install PREFIX=$out'
        const lines = [source, 'needs.image = "tools"', 'needs.cpus = 2']
        const { outputs } = await built(
          desk,
          scripted('image', script, ...lines),
          scripted('guest', script, ...lines, IN_VM),
        )
        assert.deepEqual(outputs['guest'], outputs['image'])
        assert(readdirSync(join(desk.directory, 'result/guest/bin')).includes('bzip2recover'))
      },
    )

    await t.test('a build makes an ext4 image, mounts it, and fills it', async () => {
      const script = `PATH=$PATH:/usr/sbin; truncate -s 16M $out; mkfs.ext4 -q $out; mkdir m; mount -o loop $out m
      cp -r $src m/src; mknod m/null c 1 3; cat /dev/zero > m/rest || echo full; umount m`
      await built(desk, scripted('disk', script, source, 'needs.image = "tools"', IN_VM, AS_ROOT))
      const image = join(desk.directory, 'result/disk')
      const read = (command: string): string =>
        execFileSync('/usr/sbin/debugfs', ['-R', command, image], {
          encoding: 'utf8',
          stdio: 'pipe',
        })
      execFileSync('/usr/sbin/e2fsck', ['-fn', image], { stdio: 'ignore' })
      assert.equal(read('cat src/LICENSE'), desk.read('bzip2/LICENSE'))
      assert.match(read('stat null'), /character special/)
      assert(Number(/Size: (\d+)/.exec(read('stat rest'))?.[1]) > 8 * 1024 * 1024)
    })

    await t.test('an arm64 guest compiles bzip2, and runs its tests', async () => {
      const script = `cd $src; gcc -o $TMPDIR/bzip2 blocksort.c huffman.c crctable.c randtable.c compress.c decompress.c bzlib.c bzip2.c
      for n in 1 2 3; do test "$($TMPDIR/bzip2 -$n < sample$n.ref | md5sum)" = "$(md5sum < sample$n.bz2)"; done; uname -mr > $out`
      const lines = [
        'system = "aarch64-linux"',
        'needs.image = "arm"',
        'needs.kernel = "arm-kernel"',
      ]
      await built(desk, scripted('arm', script, source, ...lines, IN_VM))
      assert.match(desk.read('result/arm'), /-cloud-arm64 aarch64\n$/)
    })

    await t.test('a kernel that cannot boot fails its job, and says why', async () => {
      cpSync(join(GUEST_KERNEL, 'boot'), join(desk.directory, 'bare/boot'), { recursive: true })
      const kernel = (name: string, need: string) =>
        scripted(name, 'true', IN_VM, `needs.kernel = ${need}`)
      desk.write('none/boot/README', '')
      const { failures } = await build(
        desk,
        kernel('bare', '{ path = "bare" }'),
        kernel('none', '{ path = "none" }'),
        kernel('foreign', `{ path = "${ARM64_KERNEL}" }`),
      )
      const told = Object.fromEntries(
        failures.map(({ name, code, message, logTail }) => [name, `${code} ${message} ${logTail}`]),
      )
      assert.match(told['bare'] ?? '', /^MESH0409 [^]*the kernel lacks CONFIG_VIRTIO_PCI/)
      assert.match(
        told['none'] ?? '',
        /^MESH0409 its kernel cannot be booted: the image has no \/boot\/vmlinuz/,
      )
      assert.match(
        told['foreign'] ?? '',
        /^MESH0409 .* is for aarch64-linux, and the build for x86_64-linux/,
      )
    })
  },
)

test(
  'vm: VM jobs behave like sandboxed jobs',
  { skip: lacksGuests || lacks('script') },
  async (t) => {
    await using mesh = await openMesh(t)
    const kernel = join(mesh.directory, 'kernel')
    cpSync(GUEST_KERNEL, kernel, { recursive: true })
    const options = { ...ALONE, args: ['--vm', '--vm-kernel', kernel, '--root-tag', 'ci'] }
    let node = await mesh.start(options)
    const desk = mesh.desk(node)
    makeBox(desk)
    await untilGuests(desk, 'one')
    const guest = (name: string, script: string, ...more: readonly string[]) =>
      scripted(name, script, IN_BOX, IN_VM, ...more)
    /** Resolves when the log of the job has begun. */
    const begin = async (name: string, script = SLEEP) => {
      const following = desk.follow(
        'submit',
        graphAt(desk, guest(name, `${script} # ${name}`)),
        '--json',
      )
      await until(
        `the live log of ${name}`,
        async () => (await desk.mesh('logs', name)).stdout.includes('begun') || undefined,
      )
      const [qemu = assert.fail()] = qemusOf(node)
      return { ...following, qemu }
    }

    await t.test('limits and failures give the same messages as in the sandbox', async () => {
      const cases = {
        slow: [SLEEP, 'run.timeout = "8s"'],
        silent: [SLEEP, 'run.max-silent = "8s"'],
        large: ['truncate -s 2M $out', 'run.max-output = "1 MiB"'],
        fatal: ['echo doom; sleep 1000', 'run.fatal = ["doom"]'],
        fifo: ['mkfifo $out'],
        absent: ['mkdir /build/out/other'],
        signal: ['kill -SEGV $$'],
      }
      const endsIn = async (isolation: string) => {
        const graph = Object.entries(cases).map(([name, [script = '', ...more]]) =>
          scripted(
            name,
            `${script} # ${name}`,
            IN_BOX,
            `needs.isolation = "${isolation}"`,
            ...more,
          ),
        )
        return (await build(desk, ...graph)).failures
          .map(({ name, code, message }) => `${name} ${code} ${message}`)
          .toSorted()
      }
      const ends = await endsIn('vm')
      assert.equal(ends.length, Object.keys(cases).length)
      assert.deepEqual(ends, await endsIn('image'))
    })

    await t.test(
      'a build that runs out of memory is retried with more, and gets its CPUs',
      async () => {
        const script =
          'dd if=/dev/zero of=/dev/null bs=80M count=1; echo $(nproc) $MESH_JOBS > $out'
        await built(desk, guest('hungry', script, 'needs.memory = "64 MiB"', 'needs.cpus = 2'))
        assert.equal(desk.read('result/hungry'), '2 2\n')
        assert.match(
          (await desk.job('hungry')).attempts[0]?.error ?? '',
          /^MESH0404: .*its limit is 64 MiB/,
        )
      },
    )

    await t.test('--keep-failed keeps the directory of a build that timed out', async () => {
      const file = graphAt(desk, guest('late', `echo half > made; ${SLEEP}`, 'run.timeout = "10s"'))
      const { stdout } = await desk.mesh('submit', file, '--keep-failed', '--json')
      const [, kept] = /"kept":"(\w+)"/.exec(stdout) ?? assert.fail(stdout)
      assert.equal((await desk.mesh('cat', `${kept}/work/made`)).stdout, 'half\n')
    })

    await t.test('a hung guest fails the job, with its console in the log', async () => {
      // The init of the guest never gets its CPU again.
      const script =
        'echo "<0>last words" > /dev/kmsg; echo -1 > /proc/sys/kernel/sched_rt_runtime_us; chrt -f 99 sh -c "while :; do :; done"'
      const [failure] = (await build(desk, scripted('hang', script, IN_VM, AS_ROOT))).failures
      assert.equal(failure?.code, 'MESH0409')
      assert.match(
        `${failure.message} ${failure.logTail}`,
        /hung: it did not answer for 60 s[^]*last words/,
      )
    })

    await t.test(
      'root in the guest can neither write to the host nor exceed its disk limit',
      async () => {
        const bait = desk.write('bait', 'unchanged')
        // The records of channels.h: the directory `out`, a link in it, and a directory of the same name.
        const head = (kind: number, name: string, length = 0): string =>
          `${[kind, name.length, 0, 0, length, ...Array.from({ length: 11 }, () => 0)].map((byte) => `\\${byte.toString(8).padStart(3, '0')}`).join('')}${name}`
        const records =
          head(1, 'out') +
          head(5, 'x', desk.directory.length) +
          desk.directory +
          head(1, 'x') +
          head(3, 'bait')
        const share = 'mkdir /share; mount -t virtiofs mesh /share'
        const { failures } = await build(
          desk,
          guest(
            'forger',
            `${share}; printf "${records}" > records; dd if=records of=/share/outputs conv=notrunc; sleep 100`,
            AS_ROOT,
          ),
          guest('sparse', 'truncate -s 4000G $out', AS_ROOT, 'needs.disk = "16 MiB"'),
        )
        assert.deepEqual(failures.map(({ code, message }) => `${code} ${message}`).toSorted(), [
          'MESH0402 took more of the disk than needs.disk (16 MiB) and was killed',
          'MESH0409 its virtual machine sent malformed outputs; the log ends with its console',
        ])
        assert.equal(readFileSync(bait, 'utf8'), 'unchanged')
      },
    )

    await t.test('only a build that asks for the network has one', async () => {
      const server = createServer((_, response) => response.end('hello\n')).listen(
        await freePort(),
        '127.0.0.1',
      )
      t.after(() => server.close())
      await once(server, 'listening')
      const address = server.address()
      // QEMU maps this address to the host's loopback.
      const script = `wget -qO $out http://10.0.2.2:${typeof address === 'object' ? address?.port : ''}/`
      const { failures } = await build(
        desk,
        guest('online', script, 'network = true'),
        guest('offline', script),
      )
      assert.deepEqual(
        failures.map(({ name }) => name),
        ['offline'],
      )
      assert.equal(desk.read('result/online'), 'hello\n')
    })

    await t.test('a secret reaches the build, and not its log', async () => {
      const set = [
        '-c',
        'printf hunter2-secret | "$0" "$@"',
        MESH,
        'secret',
        'set',
        'key',
        '--tag',
        'ci',
      ]
      assert.equal((await run('/bin/sh', set, { env: desk.env })).code, 0)
      await built(
        desk,
        guest(
          'secret',
          'cat $CREDENTIALS_DIRECTORY/key; wc -c < $CREDENTIALS_DIRECTORY/key > $out',
          'run.credentials = ["key"]',
        ),
      )
      assert.equal(desk.read('result/secret'), '14\n')
      assert.doesNotMatch((await desk.mesh('logs', 'secret')).stdout, /hunter2/)
    })

    await t.test('mesh shell reopens the guest, with piped input or a terminal', async () => {
      await build(desk, guest('opened', 'uname -r; exit 3', AS_ROOT))
      const script = 'read word; echo $word $(id -u); sh /build/home/builder.sh'
      const piped = await run(
        '/bin/sh',
        ['-c', 'echo typed | "$0" "$@"', MESH, 'shell', 'opened', '--', '/bin/sh', '-c', script],
        { env: desk.env },
      )
      assert.match(piped.stdout, /^typed 0\n.*-cloud-amd64\n$/, piped.stderr)
      assert.equal(piped.code, 3)
      const child = spawn('script', ['-qefc', `${MESH} shell opened; echo code $?`, '/dev/null'], {
        env: desk.env,
      })
      const closed = once(child, 'close')
      let text = ''
      child.stdout.on('data', (bytes: Buffer) => (text += String(bytes)))
      const shows = (what: RegExp) =>
        until(`${what.source} in ${text}`, async () => what.test(text) || undefined)
      await shows(/mesh opened\$ /)
      // One process prints and sleeps, so that ^C cannot arrive between two commands of the shell.
      child.stdin.write(`sh -c 'tty; exec sleep 100'\n`)
      await shows(/\/dev\/pts\/0/)
      child.stdin.write('\u0003')
      await shows(/\^C[^]*mesh opened\$ /)
      child.stdin.write('exit 4\n')
      await shows(/code 4/)
      child.stdin.end()
      await closed
    })

    await t.test('cancelling the job stops QEMU', async () => {
      const { qemu, ended } = await begin('cancelled')
      await desk.mesh('cancel', 'cancelled')
      await ended
      await until('QEMU to end', async () => !isAlive(qemu) || undefined)
      await untilClean(desk, node)
    })

    await t.test('after kill -9 of QEMU the job runs again', async () => {
      const { qemu, ended } = await begin('shot', 'echo begun; sleep 10; echo ok > $out')
      process.kill(qemu, 'SIGKILL')
      assert.equal(submitted(await ended).state, 'done')
      assert.match((await desk.job('shot')).attempts[0]?.error ?? '', /QEMU was ended by signal 9/)
    })

    await t.test(
      'after kill -9 of the daemon no guest is left, and the job runs again',
      async () => {
        const { qemu, ended } = await begin('orphan', 'echo begun; sleep 10; echo ok > $out')
        await node.kill()
        await until('QEMU to end', async () => !isAlive(qemu) || undefined)
        node = await mesh.start(options)
        assert.equal(submitted(await ended).state, 'done')
        await untilClean(desk, node)
      },
    )

    await t.test('a cached result is valid only for the kernel that it was built on', async () => {
      const graph = guest('keyed', 'echo same > $out')
      await built(desk, graph)
      assert.equal((await built(desk, graph)).jobs.cached, 1)
      const kernelOf = async () =>
        (await untilGuests(desk, 'one')).environments.find(({ vm }) => vm)?.vm?.kernel
      const before = await kernelOf()
      const [name = ''] = readdirSync(join(kernel, 'boot')).filter((one) =>
        one.startsWith('vmlinuz'),
      )
      appendFileSync(join(kernel, 'boot', name), '\0')
      await until('the new kernel', async () => (await kernelOf()) !== before || undefined, BOOT_MS)
      assert.equal((await built(desk, graph)).jobs.built, 1)
    })

    await node.stop()
    assert.deepEqual(readdirSync(join(node.directory, 'vm')), [])
    rmSync(kernel, { recursive: true })
  },
)

test(
  'vm: Bazel, Nix and mesh cc work under a VM policy through a relay',
  { skip: lacksGuests || lacks('bazel', 'nix-build', 'make') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({
      name: 'root',
      role: 'root,store',
      listen: tcp(await freePort()),
      args: ['--vm-member', 'root'],
    })
    const relay = await mesh.start({ name: 'relay', role: 'relay', parents: [root] })
    const worker = await mesh.start({
      name: 'w1',
      role: 'worker',
      parents: [relay],
      cpus: 2,
      isProcess: true,
      args: ['--isolation', 'vm', '--vm-kernel', GUEST_KERNEL],
    })
    await untilTried(worker)
    const desk = mesh.desk(root)

    await t.test('Bazel actions run in guests', async () => {
      await using bazel = new Bazel(join(mesh.directory, 'bazel/workspace'), root)
      const rule = (name: string, properties: string): string =>
        `genrule(name = "${name}", srcs = ["in.txt"], outs = ["${name}.txt"], cmd = "echo $$(cat $<) $$(id -u) $$(uname -r) > $@", exec_properties = {${properties}})\n`
      bazel.write('guest/in.txt', 'input')
      bazel.write(
        'guest/BUILD',
        rule('plain', '') + rule('asked', '"isolation": "vm"') + rule('root', '"root": "true"'),
      )
      const { code, text } = await bazel.build('//guest:all')
      assert.equal(code, 0, text)
      const made = ['plain', 'asked', 'root'].map((name) =>
        readFileSync(join(bazel.directory, `bazel-bin/guest/${name}.txt`), 'utf8'),
      )
      assert.match(made.join(''), /^(?:input 1000 \S+-cloud-amd64\n){2}input 0 \S+-cloud-amd64\n$/)
    })

    await t.test('Nix outputs built in guests match a local build', async (inner) => {
      const nix =
        openNix(inner, mesh.directory, { 'sandbox-paths': '/bin/sh=/bin/busybox' }) ?? assert.fail()
      const derivations = [...(await nix.instantiate('graph.nix')).values()]
      const told = submitted(
        await desk.mesh('submit', ...derivations.map((path) => nix.root + path), '--json'),
      )
      assert.deepEqual(told.failures, [])
      await nix.lines('nix-store', '-r', ...derivations)
      for (const { cid } of Object.values(told.outputs).flatMap((outputs) =>
        Object.values(outputs),
      )) {
        const [path = '', hash] = (await desk.mesh('cat', `${cid}/registration`)).stdout.split('\n')
        if (!path.endsWith('.drv')) assert.equal(hash, (await nix.known(path)).hash, path)
      }
    })

    await t.test('mesh cc objects built in guests match a local compile', async () => {
      desk.write('a.c', '#include <stdio.h>\nint main(void) { return puts("a") < 0; }\n')
      const env = { ...desk.env, MESH_CC_FALLBACK: '0' }
      const compiled = await run(MESH, ['cc', 'gcc', '-O2', '-c', 'a.c', '-o', 'a.o'], {
        cwd: desk.directory,
        env,
      })
      assert.equal(compiled.code, 0, compiled.stderr)
      execFileSync('gcc', ['-O2', '-c', 'a.c', '-o', 'local.o'], { cwd: desk.directory })
      assert.equal(desk.read('a.o'), desk.read('local.o'))
      assert.match((await desk.jobs())[0]?.attempts[0]?.environment ?? '', /^vm image/)
    })
  },
)

test(
  'vm: mesh-node guess-env detects VM support by booting a guest',
  { skip: lacksGuests },
  async () => {
    const { stdout } = await run(MESH_NODE, ['guess-env', ...WITH_GUESTS])
    assert.match(
      stdout,
      /^virtual machines\n +x86_64-linux +(?:emulated|accelerated) +a guest has booted/m,
    )
  },
)
