/** Checks of an action's inputs and outputs, shared by workers that mount inputs and workers that copy them. */
import assert from 'node:assert/strict'
import { encode, set } from '../../../src/gateway/grpc/protobuf.ts'
import { STATUS } from '../../../src/gateway/grpc/status.ts'
import type { RemoteClient } from './remote-client.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

/** Flags that the worker needs for these checks. */
export const SMALL_LOGS = ['--keep-logs-size', '40 MiB']
export const timeoutOf = (seconds: number) =>
  set(proto.ACTION.timeout, encode(set(proto.DURATION.seconds, seconds)))

/** Each target gets the directories of the one before, which has linked, renamed and changed files in them. */
async function checkSharedRunfiles(client: RemoteClient): Promise<void> {
  const lib = Object.fromEntries(Array.from({ length: 40 }, (_, at) => [`f${at}`, `${at}\n`]))
  for (const target of ['t1', 't2']) {
    const { stdout, stderr, outputs } = await client.run(
      `cd ${target}; find a b -printf '%D %i\\n' | sort -u | wc -l; ln a/f1 linked; mv a/f2 b/moved; echo more >> a/f3; cat linked b/moved a/f3 b/f3 > a/made`,
      { inputs: { [target]: { a: lib, b: lib } }, outputs: [`${target}/a/made`] },
    )
    assert.deepEqual([stdout, stderr, Object.values(outputs)], ['82\n', '', ['1\n2\n3\nmore\n3\n']])
  }
}

export async function checkActions(client: RemoteClient): Promise<void> {
  const inputs = {
    in: 'one\n',
    a: { 'main.sh': 'echo main', same: 'one\n' },
    link: ['a/same'] as const,
  }
  const seen = await client.run(
    'find . -type f | sort; readlink link; dirname "$(realpath a/main.sh)" | sed s,.*/,,; tar cf o in; tar tvf o | cut -c1; test "$(stat -c %Y in)" -gt 315532800',
    { inputs },
  )
  assert.deepEqual([seen.stdout, seen.exitCode], ['./a/main.sh\n./a/same\n./in\na/same\na\n-\n', 0])

  const changed = await client.run('echo two >> in; cp in copy; echo three >> copy; mv a moved', {
    inputs,
    outputs: ['copy', 'in', 'link', 'moved'],
  })
  assert.deepEqual(changed.outputs, {
    copy: 'one\ntwo\nthree\n',
    in: 'one\ntwo\n',
    link: '-> a/same',
    'moved/main.sh': 'echo main',
    'moved/same': 'one\n',
  })
  assert.equal((await client.run('cat in a/same', { inputs })).stdout, 'one\none\n')

  await checkSharedRunfiles(client)

  const failed = await client.run(
    'echo report >> o; seq 5000; echo Permission denied >&2; head -c 11000000 /dev/zero | tee scratch > /tmp/scratch; exit 3',
    { outputs: ['o'] },
  )
  assert.deepEqual([failed.status, failed.exitCode, failed.outputs], [0, 3, { o: 'report\n' }])
  assert.equal(failed.stdout.split('\n').length, 5001)
  assert.equal(failed.stderr, 'Permission denied\n')

  const late = await client.run('echo begun | tee o; sleep 100', {
    outputs: ['o'],
    action: [timeoutOf(2)],
  })
  assert.deepEqual(
    [late.status, late.stdout, late.outputs],
    [STATUS.deadlineExceeded, 'begun\n', { o: 'begun\n' }],
  )

  const whole = await client.run('echo x > made', { inputs: { in: 'i' }, outputs: ['.'] })
  assert.deepEqual(whole.outputs, { './in': 'i', './made': 'x\n' })
  const typed = await client.run('echo x > made', {
    inputs: { sub: {}, beside: '' },
    command: [
      set(proto.COMMAND.outputDirectories, ['']),
      set(proto.COMMAND.workingDirectory, 'sub'),
    ],
  })
  assert.deepEqual(typed.outputs, { '/made': 'x\n' })
  const linked = await client.run('rmdir foo; mkdir baz; echo x > baz/bar; ln -s baz foo', {
    outputs: ['baz', 'foo/bar'],
  })
  assert.deepEqual(linked.outputs, { 'baz/bar': 'x\n', 'foo/bar': 'x\n' })
}

export async function checkLargeActions(client: RemoteClient): Promise<void> {
  const outputs = Array.from({ length: 10_000 }, (_, at) => `it's ${at % 2}/${at}`)
  const many = await client.run(
    `for n in $(seq 0 48 9999) 9999; do echo $n > "it's $((n % 2))/$n"; done`,
    { outputs },
  )
  assert.deepEqual(
    many.outputs,
    Object.fromEntries(
      outputs.flatMap((path, at) => (at % 48 === 0 || at === 9_999 ? [[path, `${at}\n`]] : [])),
    ),
    many.message,
  )
  const words = Array.from({ length: 8_000 }, (_, at) => `'$${at}`.padEnd(150))
  const long = await client.run('echo "$# ${7999}"', {
    command: [set(proto.COMMAND.arguments, words)],
  })
  assert.equal(long.stdout, `7999 ${words.at(-1)}\n`, long.message)
}

export async function checkOutputsAboveWorkingDirectory(client: RemoteClient): Promise<void> {
  const command = [set(proto.COMMAND.workingDirectory, 'out/Default')]
  const { outputs } = await client.run('echo 1 > ../../gen/a; echo 2 > b; echo 3 > ../c', {
    command,
    outputs: ['../../gen', '../../gen/a', '../Default/b', '../c'],
  })
  assert.deepEqual(outputs, { '../../gen/a': '1\n', '../Default/b': '2\n', '../c': '3\n' })
  for (const output of ['../../../x', '..', '../../out', 'a/../../../../x', '..//x'])
    assert.equal(
      (await client.run('true', { command, outputs: [output] })).status,
      STATUS.invalidArgument,
      output,
    )
}
