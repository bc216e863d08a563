/** What the kernel does beyond the paths that a test names is observed, or keeps the test local. @root */
import assert from 'node:assert/strict'
import { chmodSync, chownSync } from 'node:fs'
import { dirname } from 'node:path'
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { PROGRAMS } from '../support/programs.ts'
import { projectDirectory, shell, succeeds } from './compiles.ts'
import { allOf, openTestFarm, verdictsIn } from './harnesses.ts'

const CTEST = 'ctest --test-dir out -j1'
const NOBODY = 65_534
const OTHER_PROCESS = 'it looks for or signals a process that is not its own'
/** It is too large to be sent unasked, and fails whatever the script says. */
const INTERPRETER = 'char padding[300000] = {1}; int main(void) { return padding[0]; }'
const CALLS = `#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>
int main(int count, char **words) {
  struct sockaddr_un to = {AF_UNIX, "\\0mesh-test-nobody-listens"};
  if (*words[1] == 't')
    return dup2(open(".", O_TMPFILE | O_WRONLY, 0644), 9) < 0 || write(9, "a\\n", 2) != 2 ||
      linkat(AT_FDCWD, "/proc/self/fd/9", AT_FDCWD, "published", AT_SYMLINK_FOLLOW);
  if (*words[1] == 'm' && sendfile(dup2(memfd_create("a", 0), 9), open("/bin/true", 0), 0, 1 << 30) > 0)
    return fexecve(9, words, environ);
  if (*words[1] == 's') sendmsg(socket(AF_UNIX, SOCK_DGRAM, 0), &(struct msghdr){&to, sizeof to}, 0);
}`
const FILES =
  "find . -path ./out/Testing -prune -o -name CTestTestfile.cmake -o -printf '%p %y %m %U %G\\n' -type f -exec cksum {} + | grep -v ^./out/Testing | sort"

type Farm = Awaited<ReturnType<typeof openTestFarm>>
type Project = Awaited<ReturnType<Farm['newCmakeProject']>>

/** Runs the suite without and with mesh, from the same files. `prefix` is shell code before each command. */
async function compare({ place, run }: Project, prefix = '') {
  await succeeds(place, 'cp -a . "$PWD.copy"')
  const own = await shell(place, `${prefix} ${CTEST}`)
  const { stdout: files } = await succeeds(place, FILES)
  await succeeds(place, 'cd ..; rm -r "$OLDPWD"; mv "$OLDPWD.copy" "$OLDPWD"')
  const ofMesh = await run(`${prefix} mesh with --tests --send-env all -- ${CTEST}`)
  const verdicts = verdictsIn(own.stdout)
  assert.deepEqual(verdictsIn(ofMesh.stdout), verdicts, ofMesh.decisions + ofMesh.stderr)
  assert.equal((await succeeds(place, FILES)).stdout, files)
  const failed = Object.keys(verdicts).filter((name) => verdicts[name] !== 'Passed')
  return { ...ofMesh, failed: failed.toSorted() }
}

const NEEDS = {
  skip: lacks('bash', 'cmake', 'make', 'gcc', 'meson', 'ninja', 'python3', 'setpriv', 'unshare'),
}

test('tests: the kernel gives the results of this machine', NEEDS, async (t) => {
  using shared = projectDirectory()
  const isRoot = process.getuid?.() === 0
  if (isRoot) chownSync(shared.path, 0, NOBODY)
  chmodSync(shared.path, 0o750)
  await using farm = await openTestFarm(t, ['--shared-socket', `${shared.path}/socket`])

  await t.test('interpreters and unnamed files', async () => {
    const project = await farm.newCmakeProject(
      {
        script: 'name=script; ../$name',
        loader: 'name=load; ../${name}ed',
        absent: 'name=absent; ../$name',
        bare: '../bare',
        publishes: '../calls t',
        reads: 'test "$(cat published)" = a',
        memory: '../calls m',
        message: '../calls s',
      },
      'set_tests_properties(reads PROPERTIES DEPENDS publishes)',
      {
        script: '#!../one/interpreter\necho hello\n',
        absent: '#!/no/such/interpreter\n',
        bare: 'true\n',
        'one/main.c': INTERPRETER,
        'two/main.c': 'int main(void) {}',
        'calls.c': CALLS,
      },
    )
    await succeeds(
      project.place,
      `gcc one/main.c -o one/interpreter; gcc calls.c -o calls; chmod +x bare
      gcc -static-pie one/main.c -o two/loader; gcc two/main.c -Wl,--dynamic-linker=../two/loader -o loaded`,
    )
    const { places, failed, decisions } = await compare(project)
    assert.deepEqual(failed, ['absent', 'loader', 'script'])
    assert.deepEqual(
      places,
      {
        ...allOf(['script', 'loader', 'absent', 'publishes', 'reads'], 'remote'),
        bare: `it starts ${project.place.directory}/bare, which has no #! and is no native program`,
        memory: 'it uses a program without a name, which a sandbox denies or alters',
        message: 'it uses the network',
      },
      decisions,
    )
    assert.match(decisions, /lacked: .*two\/loader/)
  })

  await t.test('other processes, locks and devices', async () => {
    const project = await farm.newCmakeProject({
      starts: 'sleep 100 >/dev/null 2>&1 & echo $! >../../pid; cp ../../pid pid',
      probes: 'kill -0 "$(cat pid)"',
      looks: 'test -d "/proc/$(cat pid)"',
      lists: 'ls /proc | grep -qx "$(cat pid)"',
      stops: 'read pid <pid; rm pid; kill $pid',
      own: 'sleep 100 & test -d /proc/$!; kill $!; ! timeout 0.1 sleep 100',
      locks: 'flock -n ../CMakeLists.txt true',
      devices: 'set -- /dev/*; test "$#" = "$DEVICES"',
    })
    const { places, failed, decisions } = await compare(
      project,
      'set -- /dev/*; export DEVICES=$#;',
    )
    assert.deepEqual(failed, [])
    const { starts: _, ...others } = places
    assert.deepEqual(
      others,
      {
        ...allOf(['probes', 'looks', 'lists', 'stops'], OTHER_PROCESS),
        own: 'remote',
        locks: `it locks ${project.place.directory}/CMakeLists.txt`,
        devices: 'it lists /dev',
      },
      decisions,
    )
  })

  await t.test("resource limits, and the project's variables", async () => {
    const project = await farm.newCmakeProject(
      {
        limits: 'test "$(ulimit -v) $(ulimit -Hf) $(ulimit -t)" = "900000000 2000000 5000"',
        prefix: 'test "$MESH_DIR $MESH_JOBS $MESH_DATA $PLACE" = "a b c /launchers/d"',
        inherited: 'test "$MESH_SIZE $MESH_ENVIRONMENT" = "512 e"; test -z "$MESH_BUILD"',
        own: 'set | grep -q ^HOT',
      },
      `set_tests_properties(prefix PROPERTIES ENVIRONMENT "MESH_DIR=a;MESH_JOBS=b;MESH_DATA=c;PLACE=/launchers/d")
set_tests_properties(own PROPERTIES ENVIRONMENT HOTKEY=F1)`,
      {},
      { MESH_SIZE: '512', MESH_ENVIRONMENT: 'e' },
    )
    const { places, failed } = await compare(project, 'ulimit -v 900000000 -f 1000000 -t 5000;')
    assert.deepEqual(failed, [])
    assert.deepEqual(places, allOf(['limits', 'prefix', 'inherited', 'own'], 'remote'))
  })

  await t.test(
    'under meson, a test leads its session and ignores what the command ignores',
    async () => {
      const { place, run, read } = farm.newProject({
        'meson.build': "project('p')\ntest('a', find_program('a.sh'), env: ['MESH_SIZE=512'])\n",
        'a.sh': `#!/bin/sh
        read pid _ _ _ group session _ </proc/$$/stat; kill -0 0 && kill -HUP $$
        echo $MESH_SIZE $((group - pid)) $((session - pid)) >seen`,
      })
      await succeeds(place, "meson setup out; trap '' HUP; meson test -C out; mv out/seen own")
      await succeeds(place, 'rm out/meson-logs/testlog*')
      const { places, code } = await run("trap '' HUP; mesh with --tests -- meson test -C out")
      assert.deepEqual([places, code, read('out/seen')], [{ a: 'remote' }, 0, read('own')])
    },
  )

  await t.test('a checkout behind a link, with its build directory inside', async () => {
    const { place, run, read } = await farm.newCmakeProject(
      { reads: 'grep -q a "$TOP/data"', writes: 'echo b >"$TOP/new"' },
      '',
      { data: 'a\n' },
    )
    await succeeds(place, 'ln -s "$PWD" "$PWD.link"; cd "$PWD.link"; rm -r out; cmake -B out')
    const { places, code, decisions } = await run(
      `cd "$PWD.link"; TOP=$PWD mesh with --tests --send-env TOP -- ${CTEST}`,
    )
    assert.deepEqual([places, code], [allOf(['reads', 'writes'], 'remote'), 0], decisions)
    assert.equal(read('new'), 'b\n')
  })

  await t.test('a test that waits for a helper which the job lacks is not awaited', async () => {
    const waiting = (helper: string) => `${helper} || sleep 100000`
    const { run } = await farm.newCmakeProject({
      program: waiting('name=ta; ${name}c </dev/null'),
      data: waiting('test -s /usr/include/stdio.h'),
      needless: 'test ! -e /usr/src/no-such-file; sleep 2',
    })
    const places = allOf(['program', 'data', 'needless'], 'remote')
    const first = await run(`mesh with --tests -- ${CTEST}`)
    assert.deepEqual([first.places, first.code], [places, 0], first.decisions)
    assert.match(first.decisions, /needless .*lacked: .*\/usr\/src/)
    const second = await run(`mesh with --tests -- ${CTEST}`)
    assert.doesNotMatch(second.decisions, /lacked/)
  })

  const skip = !isRoot && 'it needs root'
  await t.test('owners, setgid directories and attributes', { skip }, async () => {
    const project = await farm.newCmakeProject(
      {
        owner: 'echo new >../theirs',
        setgid: 'mkdir ../shared/new',
        acl: 'echo >../listed/new',
        attribute: 'ls -l ../marked',
        takes: 'chown 0 ../theirs',
      },
      '',
      allOf(['theirs', 'shared/a', 'listed/a', 'marked'], 'old\n'),
    )
    // The list gives all new files the mode 666.
    const list = '02000000' + ['01', '04', '20'].map((tag) => `${tag}000700ffffffff`).join('')
    await succeeds(
      project.place,
      `chown 1234:1234 theirs; chgrp 1234 shared; chmod g+s shared
      python3 -c "import os; os.setxattr('marked', 'user.a', b'b'); os.setxattr('listed', 'system.posix_acl_default', bytes.fromhex('${list}'))"`,
    )
    const { places, failed } = await compare(project)
    const unusual = (name: string) =>
      `it uses ${project.place.directory}/${name}, whose owner or attributes a sandbox cannot repeat`
    assert.deepEqual(failed, [])
    assert.deepEqual(places, {
      owner: unusual('theirs'),
      setgid: unusual('shared'),
      acl: unusual('listed'),
      attribute: unusual('marked'),
      takes: 'it uses chown, which a sandbox denies or alters',
    })
  })

  await t.test('setuid programs, and mounts with their options', { skip }, async () => {
    const project = await farm.newCmakeProject(
      {
        setuid: 'test "$(../id -u)" = 0',
        starts: '../noexec/script',
        copies: 'cp /bin/true ../noexec/copy; ../noexec/copy',
        loads: 'LD_PRELOAD=../noexec/exits.so /bin/false',
        creates: 'echo >../ro/scratch; rm ../ro/scratch',
        overwrites: 'echo new >../ro/old',
        probes: 'test -w ../ro',
        crosses: 'mkdir c; echo >c/a; ln c/a ../other/b; rm -r c',
        moves: 'mkdir m; echo >m/a; mv m/a ../moved; cat ../ro/old ../noexec/old >../other/new',
      },
      '',
      {
        ...allOf(['ro/old', 'noexec/old', 'other/old'], 'old\n'),
        'noexec/script': '#!/bin/sh\n',
        'exits.c': 'void _exit(int); __attribute__((constructor)) void f(void) { _exit(0); }',
        'mounts.sh': `for one in ro noexec; do mount --bind -o $one $one $one; done
          mount --bind other other; exec "$@"`,
      },
    )
    await succeeds(
      project.place,
      `cp /usr/bin/id id; chown ${NOBODY} id; chmod u+s id
      gcc -shared -fPIC exits.c -o noexec/exits.so; chmod 644 noexec/exits.so`,
    )
    const { places, failed, decisions } = await compare(project, 'unshare -m sh -e mounts.sh')
    const { moves, ...others } = places
    assert.equal(moves, 'remote', decisions)
    assert.deepEqual(failed, Object.keys(others).toSorted())
    assert.equal(
      others['setuid'],
      'it uses a setuid or setgid program, which a sandbox denies or alters',
    )
  })

  await t.test('an ordinary user gets no more permissions on a worker', { skip }, async () => {
    const project = await farm.newCmakeProject({
      scratch: 'echo >../scratch; rm ../scratch',
      overwrites: 'echo new >theirs',
      probes: 'test -w theirs',
      closed: 'ls ../../closed/a 2>&1 | grep -q denied',
      allowed: 'echo >new; chmod 400 new; if (echo >new); then exit 1; fi',
    })
    const { directory, env } = project.place
    await succeeds(
      project.place,
      `chmod 755 ..; mkdir -m 700 ../closed; chown -R ${NOBODY}:${NOBODY} out "$HOME"; echo old >out/theirs`,
    )
    const { places, failed, decisions } = await compare(
      project,
      `[ ! -e "${env['MESH_CC_LOG']}" ] || chmod 666 "${env['MESH_CC_LOG']}"
      MESH_DATA= MESH_SOCKET=${shared.path}/socket PATH=${PROGRAMS}:${dirname(process.execPath)}:/usr/bin:/bin setpriv --reuid=${NOBODY} --regid=${NOBODY} --clear-groups`,
    )
    const denied = (path: string) => `it uses ${path}, for which you lack a permission`
    assert.deepEqual(failed, ['overwrites', 'probes', 'scratch'])
    assert.deepEqual(
      places,
      {
        scratch: denied(directory),
        overwrites: `it uses ${directory}/out/theirs, whose owner or attributes a sandbox cannot repeat`,
        probes: denied(`${directory}/out/theirs`),
        closed: denied(`${farm.top.path}/closed/a`),
        allowed: 'remote',
      },
      decisions,
    )
  })
})
