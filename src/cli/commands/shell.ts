/** `mesh shell`: recreates a job's sandbox and opens a shell in it. */
import { spawn } from 'node:child_process'
import { Readable } from 'node:stream'
import { EXIT, hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { SandboxShellLaunch } from '../../wire/api/api.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { linesOf, openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printLines, type Context } from '../../client/invocation/context.ts'
import { resolveJob } from '../../client/api/resolve-job.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const REPORT_CHARS_MAX = 64 * 1024

export async function shell(context: Context, args: Arguments): Promise<number> {
  const argv = args.operands.slice(1)
  if (argv.length === 0 && !context.stdin.isTTY)
    throw new MeshError('MESH0104', 'there is no terminal for a shell', {
      hints: ['run one command instead: mesh shell JOB -- COMMAND'],
    })
  using client = await openClient(context, args)
  if (!client.isHere)
    throw new MeshError(
      'MESH0603',
      'mesh shell opens a job on the local machine and needs a local daemon; the selected node is remote',
      {
        hints: [
          'where a daemon runs: mesh shell JOB, without --node and MESH_NODE',
          'from here, the directory of what fails: mesh submit --keep-failed, then mesh get CID',
        ],
      },
    )
  const job = await resolveJob(client, args.operand(0))
  const leaving = new AbortController()
  const path = pathOf('GET /api/jobs/{id}/shell', {
    id: job.id,
    query: {
      pid: process.pid,
      argv: JSON.stringify(argv),
      attempt: args.text('attempt'),
      fresh: args.flag('fresh') ? '1' : undefined,
    },
  })
  try {
    // The daemon keeps the sandbox's files while this stream is open.
    for await (const line of linesOf(client.stream(path, leaving.signal)))
      return await enter(context, parseWith(SandboxShellLaunch, JSON.parse(line), 'shell'), argv)
    throw new MeshError('MESH0505', 'the daemon gave no shell')
  } finally {
    leaving.abort()
  }
}

async function enter(
  context: Context,
  ready: SandboxShellLaunch,
  argv: readonly string[],
): Promise<number> {
  const uid = process.geteuid?.() ?? 0
  if (uid !== ready.uid)
    throw new MeshError(
      'MESH0604',
      `the daemon runs as user ${ready.uid}, and you are ${uid}: only its user can enter its sandboxes`,
      { hints: [ready.uid === 0 ? 'sudo mesh shell …' : `sudo -u '#${ready.uid}' mesh shell …`] },
    )
  const lines = [
    ...(ready.warning === null ? [] : [`warning: ${ready.warning}`]),
    ...(argv.length === 0
      ? [
          `in the environment of ${ready.name}${ready.isRestored ? ', with the files that it left when it failed' : ''}: inputs in /build/in, work in /build/work, and everything is deleted when you exit`,
          'what was built: sh /build/home/builder.sh',
          ...(ready.note === undefined ? [] : [ready.note]),
        ]
      : []),
  ]
  await printLines(context.stderr, lines)
  // Ctrl-C is meant for the shell, so this process ignores it.
  using ignoring = context.onInterrupt(() => undefined)
  void ignoring
  const child = spawn(ready.program, [], {
    stdio: ['inherit', 'inherit', 'inherit', 'pipe'],
    env: {},
    cwd: '/',
  })
  let report = ''
  const channel = child.stdio[3]
  if (channel instanceof Readable && 'end' in channel && typeof channel.end === 'function') {
    channel.on('error', () => {
      // The spawner exited before reading its input. Its report or exit code gives the reason.
    })
    channel.on('data', (bytes: Buffer) => {
      if (report.length < REPORT_CHARS_MAX) report += bytes.toString('latin1')
    })
    channel.end(ready.input)
  }
  const code = await new Promise<number | null>((resolve, reject) => {
    child.once('error', (error) =>
      reject(
        hasCode(error, 'ENOENT', 'EACCES')
          ? new MeshError('MESH0604', `the sandbox cannot be started: ${messageOf(error)}`)
          : error,
      ),
    )
    child.once('close', resolve)
  })
  return exitCodeOf(report, code)
}

/** Extracts the shell's exit code from the sandbox's report. Throws MESH0505 if the sandbox failed. */
function exitCodeOf(report: string, code: number | null): number {
  const text = Buffer.from(report, 'latin1').toString()
  const failed = /^failed (.*)$/m.exec(text)?.[1]
  if (failed !== undefined) throw new MeshError('MESH0505', `sandbox: ${failed}`)
  const builder = /^builder (.*)$/m.exec(text)?.[1]
  if (builder !== undefined) throw new MeshError('MESH0406', builder)
  const signal = /^signalled (\d+)$/m.exec(text)?.[1]
  if (signal !== undefined) return 128 + Number(signal)
  const exit = /^exited (\d+)$/m.exec(text)?.[1]
  return exit === undefined ? (code ?? EXIT.internal) : Number(exit)
}
