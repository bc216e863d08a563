/** The system calls that the seccomp filter denies, on each ABI that the machine supports. */
import assert from 'node:assert/strict'
import { readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lacks } from '../../support/needs.ts'
import { Builds, whyNot } from '../builds.ts'

const EXPECTED = {
  keyctl: 'ENOSYS',
  add_key: 'ENOSYS',
  bpf: 'EPERM',
  perf_event_open: 'EPERM',
  userfaultfd: 'ENOSYS',
  io_uring_setup: 'ENOSYS',
  mount: 'EPERM',
  open_tree: 'EPERM',
  init_module: 'EPERM',
  syslog: 'EPERM',
  setns: 'EPERM',
  'fchmod 4755': 'done',
  'fchmodat 2755': 'done',
  'fchmod 0755': 'done',
  'fchown 0:0': 'EPERM',
  'fchown 1000:0': 'EPERM',
  'fchown -1:1000': 'done',
  'fchownat 1000:-1': 'done',
  'openat 4755': 'done',
  'openat without O_CREAT': 'done',
  openat2: 'EINVAL',
  'mknodat 4755': 'done',
  fsetxattr: 'ENOTSUP',
  flistxattr: 'ENOTSUP',
  'socket unix': 'done',
  'socket inet': 'done',
  'socket route': 'done',
  'socket audit': 'EPROTONOSUPPORT',
  'socket alg': 'EAFNOSUPPORT',
  'socket vsock': 'EAFNOSUPPORT',
  'socket packet': 'EAFNOSUPPORT',
  socketpair: 'done',
  ptrace: 'done',
}
const EXPECTED_I386 = {
  'i386 getpid': 'done',
  'i386 keyctl': 'ENOSYS',
  'i386 bpf': 'EPERM',
  'i386 fchmod 4755': 'done',
  'i386 fchmod 0755': 'done',
  'i386 fchown 0:0': 'EPERM',
  'i386 fchown 1000:1000': 'done',
  'i386 flistxattr': 'ENOTSUP',
  'i386 socket alg': 'EAFNOSUPPORT',
  'i386 socket unix': 'done',
  'i386 mount': 'EPERM',
}

for (const network of [false, true])
  test(
    `filter: dangerous system calls are denied to a sandboxed build ${network ? 'with' : 'without'} network`,
    { skip: lacks('cc') },
    async (context) => {
      await using builds = await Builds.open()
      if (builds.sandbox.isFiltered !== true) return context.skip(whyNot(builds))
      const hostPath = join(import.meta.dirname, 'forbidden-calls.c')
      const text = await builds.output('cc -O1 -o calls /build/in/calls.c && ./calls', {
        network,
        inputs: [{ path: '/build/in/calls.c', source: { kind: 'file', hostPath } }],
      })
      const answers = Object.fromEntries(
        text
          .trim()
          .split('\n')
          .map((line) => {
            const at = line.lastIndexOf(' ')
            return [line.slice(0, at), line.slice(at + 1)]
          }),
      )
      // ENOTSUP and EOPNOTSUPP are one number.
      for (const [name, answer] of Object.entries(answers))
        if (answer === 'EOPNOTSUPP') answers[name] = 'ENOTSUP'
      const hasI386 = answers['i386'] === undefined
      if (!hasI386) context.diagnostic('the kernel of this machine runs no 32-bit programs')
      const x86 = { 'x32 getpid': 'ENOSYS', ...(hasI386 ? EXPECTED_I386 : { i386: 'absent' }) }
      assert.deepEqual(answers, process.arch === 'x64' ? { ...EXPECTED, ...x86 } : EXPECTED)
    },
  )

test('filter: tar, chmod, cp -a and Unix sockets still work @tools', async (context) => {
  await using builds = await Builds.open()
  if (builds.sandbox.isFiltered !== true) return context.skip(whyNot(builds))
  assert.equal(
    await builds.output(`mkdir d && echo x > d/f && chmod 1777 d && cp -a d e && tar cf a.tar e &&
rm -r e && tar xf a.tar && cat e/f && ls -l d > /dev/null && install -m 755 d/f g && mv g h &&
perl -e 'use IO::Socket::UNIX; my $s = IO::Socket::UNIX->new(Local => "s", Listen => 1) or die $!; print "ok\n"'`),
    'x\nok\n',
  )
})

test('filter: setuid and setgid bits are kept, take no effect, and leave no sandbox @tools', async () => {
  await using builds = await Builds.open()
  const { build, directory } = await builds.start(String.raw`set -e; mkdir -p from/directory to
    echo x > from/file; tar -c --mode=6751 -C from file directory | tar -xp -C to; cd to
    install -m 4711 file installed; install -m 6755 file /build/out/out
    touch changed; chmod 2640 changed; mkdir directory/below
    perl -e 'use Fcntl; umask 027; sysopen F, "created", O_CREAT | O_WRONLY, 04777 or die'
    tar -c --sort=name * | tar -tv | awk '{ print $1, $NF }' > ../seen
    grep ' rw[, ]' /proc/mounts | grep -v nosuid > ../unguarded || :`)
  await build.outcome
  const read = (name: string): string => readFileSync(join(directory, 'work', name), 'utf8')
  assert.deepEqual(read('seen').trim().split('\n'), [
    ...['-rw-r-S--- changed', '-rwsr-x--- created', 'drwsr-s--x directory/'],
    ...['drwxr-sr-x directory/below/', '-rwsr-s--x file', '-rws--x--x installed'],
  ])
  assert.equal(read('unguarded'), '')
  const { mode, uid } = statSync(directory)
  assert.deepEqual([mode & 0o7777, uid], [0o700, process.geteuid?.()])
  assert.equal(statSync(join(directory, 'out/out')).mode & 0o7777, 0o755)
})
