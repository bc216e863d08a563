/** `mesh completion words`, and the completion scripts in real shells. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { test } from 'node:test'
import { COMMANDS, COMMAND_SYNONYMS } from '../../../src/cli/dispatch/command-table.ts'
import { completionChoicesOf } from '../../../src/cli/completion/choices.ts'
import { lacks } from '../../support/needs.ts'
import { FakeDaemon } from '../fake-daemon.ts'
import { Workplace } from '../mesh-process.ts'

test('completion: candidates for each position come from the command table', () => {
  const choicesAfter = (line: string): readonly string[] =>
    completionChoicesOf({ commands: COMMANDS, synonyms: COMMAND_SYNONYMS }, line.split(' ')).choices
  for (const [line, choices] of Object.entries({
    '--': '--data --socket --node --standalone --color',
    '--color ': 'auto always never',
    '--color=never log ': 'JOB REQUEST',
    'token ': 'create ls revoke pass',
    'token ls --cache ': 'CACHE',
    'cache ': 'create set show clear rm go ls setup',
    'cache setup ': 'bazel ccache sccache gradle turbo nx go',
    'cache setup go ': 'CACHE',
    'image rm ': 'IMAGE',
    'image put base ': 'PATH',
    'power on a b ': 'MACHINE',
    'nodes show ': 'NODE',
    'nodes ci-a ': '',
    'why -h j-1 ': 'NODE',
    'jobs --node ': 'NODE',
    'jobs -n 5 show ': 'JOB',
    'report -o ': 'PATH',
    'submit a.drv ': 'FILE',
    'run -i a -- ': 'CMD',
    'run -- ls --': 'ARG',
    'cc gcc -o ': 'ARG',
    'status ': '',
  }))
    assert.equal(choicesAfter(line).join(' '), choices, line)
  assert.ok(choicesAfter('help ').includes('submit'))
})

test('completion: names and descriptions come from the node given on the command line', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ HOME: daemon.directory })
  place.write(
    'hello.mesh.toml',
    'mesh = 1\n[derivation.hello]\nbuilder = "/bin/sh"\nargs = ["-c", "echo world > $out"]\n',
  )
  assert.equal((await place.mesh('submit', 'hello.mesh.toml', '--socket', daemon.socket)).code, 0)
  daemon.answers.set('GET /api/images', () => [{ name: 'debian-12' }, { name: 'tools' }])
  const answer = async (line: string): Promise<string> =>
    (await place.mesh('completion', 'words', '--', ...line.split(' '))).stdout
  assert.match(
    await answer('--socket ~/node.sock logs '),
    /^words\nj-\w+\thello, done\nr-\w+\thello\.mesh\.toml, done\n$/,
  )
  assert.equal(await answer('run --data=~ --image=d'), 'words\n--image=debian-12\t\n')
  assert.equal(await answer('jobs --state=done,f'), 'words\n--state=done,failed\t\n')
  assert.equal(await answer('graph '), 'files\n')
  assert.match(await answer('graph --data ~ r-'), /^words\nr-/)
  // Static candidates still work without a daemon.
  assert.equal(await answer('--data /nowhere nodes f'), 'words\nforget\t\n')
})

/** Runs `session` after the completion script, with a fake `mesh` that offers two words and echoes its arguments. */
async function sessionIn(shell: string, session: string): Promise<string[]> {
  using place = new Workplace()
  const { stdout: script } = await place.mesh('completion', shell)
  const offered = String.raw`words\n--at=j-one\tlib $(echo), done\n--at=j-two\t%s\n`
  place.write('mesh', `#!/bin/sh\nshift 3; IFS='|'; printf '${offered}' "$*"\n`, 0o755)
  const env = { script, PATH: `${place.directory}:/usr/bin:/bin`, HOME: place.directory }
  return execFileSync(shell, ['-c', session], { env, encoding: 'utf8' }).trimEnd().split('\n')
}

test(
  'completion: bash rejoins split words, and shows descriptions without inserting them',
  { skip: lacks('bash') },
  async () => {
    const session = `eval "$script"
COMP_LINE='mesh --node "a b":1 --at=j-rest' COMP_POINT=27
COMP_WORDS=(mesh --node '"a b"' : 1 --at = j-rest) COMP_CWORD=7
for COMP_TYPE in 9 63; do _mesh mesh j-; printf '%s\\n' "\${COMPREPLY[@]}"; done`
    assert.deepEqual(await sessionIn('bash', session), [
      ...['j-one', 'j-two'],
      ...['j-one  (lib $(echo), done)', 'j-two  (--node|a b:1|--at=j-)'],
    ])
  },
)

test(
  'completion: fish gets candidates with descriptions @tools',
  { skip: lacks('fish') },
  async () => {
    assert.deepEqual(
      await sessionIn('fish', `echo $script | source; complete -C 'mesh logs --at='`),
      ['--at=j-one\tlib $(echo), done', '--at=j-two\tlogs|--at='],
    )
  },
)

test(
  'completion: zsh shows descriptions and inserts only the words @tools',
  { skip: lacks('zsh') },
  async () => {
    // Stub the line editor, which needs a terminal.
    const session = `autoload -U compinit; compinit -D -u
eval "$script"
compadd() { print -l -- $listed $found; }
words=(mesh logs --at=); CURRENT=3; PREFIX=--at=
$_comps[mesh]`
    assert.deepEqual(await sessionIn('zsh', session), [
      ...['--at=j-one  (lib $(echo), done)', '--at=j-two  (logs|--at=)'],
      ...['--at=j-one', '--at=j-two'],
    ])
  },
)
