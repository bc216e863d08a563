/** Generates docs/cli.md, the help of every command, from the command table. */
import { EXIT } from '../src/base/errors.ts'
import { COMMANDS } from '../src/cli/dispatch/command-table.ts'
import { GLOBAL_OPTIONS, helpOf, optionLine } from '../src/client/invocation/command.ts'

const EXIT_MEANINGS: readonly (readonly [number, string])[] = [
  [EXIT.ok, 'everything asked for was built or cached'],
  [EXIT.buildFailed, 'a build failed: a builder, a limit, a missing output, a wrong sha256'],
  [EXIT.usage, 'bad flag, configuration or derivation file'],
  [EXIT.notReproducible, 'outputs of several builders differ'],
  [EXIT.unsatisfiable, 'no node can build it (with `--no-wait`, or after the wait limit)'],
  [EXIT.notFound, 'no such request, job, node or blob'],
  [EXIT.cancelled, 'cancelled'],
  [EXIT.unavailable, 'no daemon, or the root cannot be reached: try again'],
  [EXIT.internal, 'a bug'],
  [EXIT.noSpace, 'a disk is full: try again'],
  [EXIT.temporary, 'the infrastructure failed: try again'],
  [EXIT.denied, 'not allowed'],
  [EXIT.configuration, 'the data was written by a newer version'],
]

const USUAL_EXITS = '0 ok, 2 bad usage, 5 not found, 69 no daemon, 77 denied'
/** The lines that most commands have, which the page gives once. */
const REPEATED = new RegExp(
  `\\n+(?: +-h, --help .*| +--json +the result as one line of JSON on stdout|Exit status: ${USUAL_EXITS}\\.)$`,
  'gm',
)

const shortHelpOf = (command: (typeof COMMANDS)[number]): string =>
  helpOf(command)
    .join('\n')
    .replaceAll(REPEATED, '')
    .replace(/\n+Options:(?=$|\n\n)/, '')

export function cliMarkdown(): string {
  return `# The command line

Made from \`src/cli/dispatch/command-table.ts\`; \`mesh COMMAND --help\` prints the same. Every command also takes \`--json\` and \`--help\`.

The result of a command (ids, paths, tables, JSON) goes to stdout; progress, hints and errors go to stderr.
Under \`--json\` the result is one line, the last on stdout; an error is
\`{"error": {"code", "message", "where"?, "hints"}}\` there. Any unique prefix of an id is accepted, and
the name of a request or a job, which means the newest of that name.

## Which daemon

\`--node URL\`, \`--socket PATH\` or \`--data DIR\`, else the variables \`MESH_NODE\`, \`MESH_SOCKET\`, \`MESH_TOKEN\` and
\`MESH_DATA\`, the first that is set; without any of them \`$XDG_DATA_HOME/mesh\` (\`~/.local/share/mesh\`),
\`/var/lib/mesh\`, \`/run/mesh/node.sock\`, then the node that \`mesh login\` names. An explicit choice is never
replaced by another daemon, and only \`--standalone\` [starts one](operating.md#without-a-daemon). \`version\`, \`explain\`, \`graph\` and \`--help\` need none.

\`\`\`text
${GLOBAL_OPTIONS.map(optionLine).join('\n')}
\`\`\`

Colours: \`--color\`, \`NO_COLOR\`, \`FORCE_COLOR\`, \`CLICOLOR_FORCE\`. Progress: \`--progress\` or \`MESH_PROGRESS\`.

The second command within a minute starts a process that makes those after it ten times as fast. It ends after ten hours without a command, after 15 s if it was started with \`CI\` set, by \`mesh resident stop\`, or with its installation or runtime directory, and sleeps meanwhile; \`MESH_WARM=0\` does without it ([why](compile-path.md#1-the-build-tool-calls-mesh)).

## Exit status

A command that lists none below has these: ${USUAL_EXITS}.

${EXIT_MEANINGS.map(([code, meaning]) => `- **${code}**: ${meaning}`).join('\n')}

\`mesh run\` ends with the exit status of its command, or with one of its own:

- **2**: the command line cannot be read: no command, or an unknown option
- **69**: no daemon; **77**: the remote node could not authenticate you
- **125**: mesh failed later than that, or refused the value of an option, such as \`--cpus 0\`
- **126**: the command cannot be executed; **127**: it was not found
- **128+N**: signal N ended it; **130** also after ^C

${COMMANDS.map((command) => `## mesh ${command.name}\n\n\`\`\`text\n${shortHelpOf(command)}\n\`\`\`\n`).join('\n')}`
}
