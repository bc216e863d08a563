/**
 * `mesh run`: one command on the mesh as if it ran here. Its output comes out of its own descriptors,
 * byte for byte, and its exit code is ours.
 *
 * It becomes a derivation with one input tree (all inputs at their relative paths) and one output
 * directory (all outputs at theirs). A shell script copies the first into the working directory, runs
 * the command and moves the outputs away; the command's words are the script's arguments, so that no
 * quoting is ever needed.
 */
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Timer } from '../../base/clock.ts'
import { EXIT, MeshError } from '../../base/errors.ts'
import { decisiveAttempt } from '../../wire/decisive-attempt.ts'
import { PRIORITY_DEFAULT, type JobView, type RequestView } from '../../wire/api.ts'
import { ARGS_MAX, DEFAULT_LIMITS, DEFAULT_NEEDS, type Derivation } from '../../wire/derivation.ts'
import { DerivationName, VariableName } from '../../wire/names.ts'
import { SYSTEM_FORM, systemNamed } from '../../wire/systems.ts'
import type { Entry } from '../../wire/tree.ts'
import { FOLLOW_PATIENCE_MS, openClient, type Client } from '../client.ts'
import type { Arguments } from '../command.ts'
import { composeTree, segmentsOf } from '../compose-tree.ts'
import { printJson, printLines, type Context } from '../context.ts'
import { ingestPath } from '../graph-file/ingest-plan.ts'
import { inImages } from '../image/in-images.ts'
import { imageOf } from '../image/name-image.ts'
import { readLog } from '../read-log.ts'
import { errorJson } from '../../base/error-report.ts'
import { errorLines, reportOf } from '../report-error.ts'
import { checkWritable } from '../output-place.ts'
import { commandFiles, isBelow, missingInput } from '../run-inputs.ts'
import { bringBack } from '../run-outputs.ts'
import { carriedName, RUN_SCRIPT } from '../run-script.ts'
import { isSameReason } from '../same-reason.ts'
import {
  cancelOnInterrupt,
  followRequest,
  submitGraph,
  tellUnanswered,
  thisSystem,
} from '../submission.ts'
import { paint, printableLine } from '../text/style.ts'
import { formatSize, parseDuration, parseSize } from '../../base/units.ts'
import { untilSteady } from '../until-steady.ts'
import { Upload } from '../upload.ts'
import { resultJson } from '../follow.ts'

/** Exit codes beside those of the command, as `docker run`, `env` and shells have them. */
const EXIT_MESH_FAILED = 125
const EXIT_INTERRUPTED = 130
const EXIT_NOT_FOUND = 127
const TAIL_CHARS = 8 * 1024
/** After this time a script is told as well why its command waits. */
const LONG_WAIT_MS = 5_000

export async function run(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args, { patienceMs: FOLLOW_PATIENCE_MS })
  try {
    return await runOn(client, context, args)
  } catch (error) {
    const report = reportOf(error)
    if (args.flag('json')) await printJson(context.stdout, errorJson(report))
    else await printLines(context.stderr, errorLines(report, context.stderr.style))
    return EXIT_MESH_FAILED
  }
}

async function runOn(client: Client, context: Context, args: Arguments): Promise<number> {
  const outputs = args
    .all('out')
    .map((path) => relativePath('-o', path))
    .toSorted()
  if (outputs.includes(''))
    throw new MeshError('MESH0002', '-o .: the working directory cannot be an output', {
      hints: ['name the files and directories that the command writes'],
    })
  if (outputs.length > 0) await checkWritable(context.cwd)
  for (const path of outputs) await checkWritable(dirname(join(context.cwd, path)))
  const inputs = [
    // The first run makes what later ones change.
    ...args
      .all('input')
      .map((path) => relativePath('-i', path))
      .filter((path) => !outputs.includes(path) || existsSync(join(context.cwd, path))),
    // An output of an earlier run is no input by itself.
    ...commandFiles(context.cwd, args.operands).filter((path) => !outputs.includes(path)),
  ]
  const names = args.all('image')
  const images = await Promise.all(names.map((name) => imageOf(client, name)))
  const say = (text: string): void =>
    void context.stderr.write(
      `${paint(context.stderr.style, 'dim', `mesh: ${printableLine(text)}`)}\n`,
    )
  // In a script the command's own words stay alone.
  const notice = (text: string): void => {
    if (context.stderr.isTty) say(text)
  }
  let sent: Entry | undefined
  const accepted = await untilSteady(async () => {
    const upload = new Upload()
    sent = await packInputs(context, upload, inputs)
    const described = describe(args, outputs, sent)
    const derivation = inImages(described, images, args.text('system') === undefined)
    for (const text of upload.leftOut) say(text)
    return await submitGraph(
      { client, context, upload },
      {
        graph: {
          v: 1,
          name: derivation.name,
          derivations: [derivation],
          wanted: [derivation.name],
        },
        priority: PRIORITY_DEFAULT,
        keepGoing: false,
        noWait: false,
        takesCopy: true,
      },
      notice,
    )
  }, notice)
  using interrupts = cancelOnInterrupt({ client, context }, accepted.id, {
    onNotice: notice,
    exit: EXIT_INTERRUPTED,
  })
  const output = new CommandOutput(client, context)
  let job: JobView | undefined
  let isFetching = false
  let lastReason: JobView['why']
  let longWait: Timer | undefined
  using _ = { [Symbol.dispose]: () => longWait?.cancel() }
  using unanswered = tellUnanswered(context.clock, say)
  const ended = await followRequest(client, accepted.id, {
    onEvent(event) {
      if (event.type === 'notice') notice(event.text)
      if (event.type !== 'job') return
      unanswered[Symbol.dispose]()
      job = event.job
      output.show(job)
      const { node, fetched } = job.attempts.at(-1) ?? {}
      if (fetched !== undefined && !isFetching) {
        isFetching = true
        notice(`${node} is fetching ${formatSize(fetched.ofBytes)} of inputs`)
      }
      const { why, state } = job
      if (state !== 'waiting') {
        longWait?.cancel()
        longWait = undefined
      }
      if (
        state === 'waiting' &&
        why !== undefined &&
        why.class !== 'lookup' &&
        !isSameReason(lastReason, why)
      ) {
        lastReason = why
        // Always shown, since the job fails only after the wait limit.
        if (why.class === 'unsatisfiable') say(`waiting: ${why.text}`)
        else {
          notice(`waiting: ${why.text}`)
          longWait ??= context.clock.setTimer(LONG_WAIT_MS, () => {
            if (!context.stderr.isTty) say(`waiting: ${lastReason?.text}`)
          })
        }
      }
    },
    onNotice: notice,
    signal: new AbortController().signal,
  })
  if (ended === undefined)
    throw new MeshError('MESH0001', 'the request was not followed to its end')
  const code = await finish(
    { client, context, output, say },
    { request: ended, job },
    { outputs, sent },
  )
  const hint =
    code === 0
      ? undefined
      : missingInput(context.cwd, args.operands, { inputs, stderr: output.stderrTail })
  if (hint !== undefined) say(hint)
  const exitCode = interrupts.count > 0 && ended.state === 'cancelled' ? EXIT_INTERRUPTED : code
  // One line of its own, the last one, whatever the command printed.
  if (args.flag('json')) {
    if (output.isMidLine) await context.stdout.write('\n')
    await printJson(context.stdout, { ...resultJson(ended), exitCode })
  }
  return exitCode
}

/** A path below the working directory, in its shortest form. Throws MESH0002 for any other. */
function relativePath(flag: string, path: string): string {
  const segments = segmentsOf(path)
  if (segments === undefined)
    throw new MeshError(
      'MESH0002',
      `${flag} ${path}: expected a path below the working directory, without ".."`,
      { hints: ['run the command from a directory that has all its files below it'] },
    )
  return segments.join('/')
}

async function packInputs(
  context: Context,
  upload: Upload,
  paths: readonly string[],
): Promise<Entry | undefined> {
  // A path below another input is sent as part of that input.
  const wanted = [...new Set(paths)].filter(
    (path, _, all) => !all.some((other) => other !== path && isBelow(path, other)),
  )
  if (wanted.includes('')) return ingestPath(upload, context.cwd, '.')
  const entries = new Map<string, Entry>()
  for (const path of wanted) entries.set(path, await ingestPath(upload, context.cwd, path))
  return entries.size === 0 ? undefined : composeTree(upload, entries)
}

function describe(
  args: Arguments,
  outputs: readonly string[],
  inputs: Entry | undefined,
): Derivation {
  const env: Record<string, string> = {}
  for (const pair of args.all('env')) {
    const [name = '', ...rest] = pair.split('=')
    if (rest.length === 0 || !VariableName.safeParse(name).success)
      throw new MeshError('MESH0002', `--env ${pair}: expected KEY=VALUE`)
    env[carriedName(name)] = rest.join('=')
  }
  const cpus =
    args.parsed(
      'cpus',
      (text) => (/^[1-9]\d{0,3}$/.test(text) ? Number(text) : undefined),
      'a number from 1 on',
    ) ?? 1
  const program = (args.operand(0).split('/').at(-1) ?? '')
    .replaceAll(/[^A-Za-z0-9_.+-]/g, '_')
    .slice(0, 100)
  const name = `run-${program}`
  const words = ['-c', RUN_SCRIPT, 'mesh-run', String(outputs.length), ...outputs]
  const wordsMax = ARGS_MAX - words.length
  if (args.operands.length > wordsMax)
    throw new MeshError(
      'MESH0211',
      `the command has ${args.operands.length} words, the limit is ${wordsMax}`,
      { hints: ['write them to a file that goes along: -i FILE, and there xargs, or @FILE'] },
    )
  return {
    name: DerivationName.safeParse(name).success ? name : 'run',
    builder: '/bin/sh',
    args: [...words, ...args.operands],
    env,
    inputs: inputs === undefined ? {} : { inputs: { kind: 'entry', entry: inputs } },
    outputs: ['out'],
    system: args.parsed('system', systemNamed, SYSTEM_FORM) ?? thisSystem(),
    hosts: [],
    variants: [],
    network: false,
    sealed: !args.flag('unsealed'),
    tools: [],
    needs: {
      ...DEFAULT_NEEDS,
      cpus: { min: cpus, max: cpus },
      memoryBytes:
        args.parsed('memory', parseSize, 'a size such as "8 GiB"') ?? DEFAULT_NEEDS.memoryBytes,
    },
    run: {
      ...DEFAULT_LIMITS,
      timeoutMs:
        args.parsed('timeout', parseDuration, 'a duration such as "30m"') ??
        DEFAULT_LIMITS.timeoutMs,
      ...(args.flag('keep-failed') ? { keepFailed: true } : {}),
    },
  }
}

/** How far the log of one attempt was read. */
interface Place {
  readonly attempt: number | undefined
  endBytes: number
  /** Bytes of the command that were read, by stream. */
  readonly seen: { stdout: number; stderr: number }
}

const beginOf = (attempt: number | undefined): Place => ({
  attempt,
  endBytes: 0,
  seen: { stdout: 0, stderr: 0 },
})

/** Shows the log of the command while it runs. A further attempt shows only what goes beyond the earlier ones. */
class CommandOutput {
  readonly #client: Client
  readonly #context: Context
  readonly #shownBytes = { stdout: 0, stderr: 0 }
  /** Whether stdout stands behind an unfinished line. */
  isMidLine = false
  /** The end of what was shown on stderr. */
  stderrTail = ''
  #place = beginOf(undefined)
  #stop = new AbortController()
  #reading: Promise<void> = Promise.resolve()

  constructor(client: Client, context: Context) {
    this.#client = client
    this.#context = context
  }

  /** Begins with an attempt as soon as it builds. */
  show(job: JobView): void {
    const attempt = job.attempts.findLast(({ state }) => state === 'building')
    if (attempt === undefined || attempt.n === this.#place.attempt) return
    const place = beginOf(attempt.n)
    this.#place = place
    this.#stop.abort()
    this.#stop = new AbortController()
    const { signal } = this.#stop
    const before = this.#reading
    // Output that cannot be read live is read at the end.
    this.#reading = before
      .then(() => this.#read(job.id, place, { follow: true, signal }))
      .catch(() => undefined)
  }

  /** The rest, once the job has ended: from its stored log, which is whole. */
  async complete(job: JobView): Promise<void> {
    // A cancelled command may run for two more seconds, in case that somebody else asks for it. Nobody waits here for that.
    if (job.state === 'cancelled') this.#stop.abort()
    await this.#reading
    if (job.state === 'cancelled') return
    const attempt = decisiveAttempt(job.attempts)?.n
    const place = attempt === this.#place.attempt ? this.#place : beginOf(attempt)
    if (place.endBytes === job.logBytes) return
    await this.#read(job.id, place, { follow: false, signal: new AbortController().signal })
  }

  async #read(
    job: string,
    place: Place,
    options: { readonly follow: boolean; readonly signal: AbortSignal },
  ): Promise<void> {
    const { attempt, endBytes: offsetBytes, seen } = place
    const of = attempt === undefined ? {} : { attempt }
    for await (const { stream, bytes, endBytes } of readLog(this.#client, this.#context, {
      ...{ job, offsetBytes, ...of },
      ...options,
    })) {
      // The last of them may stand for a part of the log that could not be read, and which is read at the end.
      if (stream === 'mesh') continue
      place.endBytes = endBytes ?? offsetBytes
      const fresh = bytes.subarray(Math.max(0, this.#shownBytes[stream] - seen[stream]))
      seen[stream] += bytes.byteLength
      if (fresh.byteLength === 0) continue
      this.#shownBytes[stream] += fresh.byteLength
      await this.#context[stream].write(fresh)
      if (stream === 'stdout') this.isMidLine = fresh.at(-1) !== 10
      else this.stderrTail = (this.stderrTail + Buffer.from(fresh).toString()).slice(-TAIL_CHARS)
    }
  }
}

/** The exit code of the command, or that of our own failure. */
async function finish(
  {
    client,
    context,
    output,
    say,
  }: {
    readonly client: Client
    readonly context: Context
    readonly output: CommandOutput
    readonly say: (text: string) => void
  },
  { request, job }: { readonly request: RequestView; readonly job: JobView | undefined },
  { outputs, sent }: { readonly outputs: readonly string[]; readonly sent: Entry | undefined },
): Promise<number> {
  if (request.state === 'done') {
    if (job !== undefined) await output.complete(job)
    const [entry] = Object.values(request.outputs).flatMap((made) => Object.values(made))
    if (entry !== undefined && outputs.length > 0)
      await bringBack(
        { read: client.blob, random: context.random, say },
        { made: entry, sent },
        {
          cwd: context.cwd,
          outputs,
        },
      )
    return EXIT.ok
  }
  const [failure] = request.failures
  const attempt = decisiveAttempt(job?.attempts ?? [])
  if (failure?.code === 'MESH0401' && job !== undefined && attempt !== undefined) {
    await output.complete(job)
    if (failure.kept !== undefined)
      await context.stderr.write(`mesh: what it left is kept: mesh get ${failure.kept} -o DIR\n`)
    return attempt.exitCode ?? EXIT.buildFailed
  }
  if (job !== undefined && attempt !== undefined) await output.complete(job)
  await printLines(
    context.stderr,
    errorLines(
      failure === undefined
        ? {
            code: 'MESH0304',
            message: `${request.id} is ${request.state}`,
            hints: [],
            exit: EXIT.cancelled,
          }
        : {
            code: failure.code,
            message: failure.message,
            hints: [`mesh explain ${failure.code}`],
            exit: EXIT_MESH_FAILED,
          },
      context.stderr.style,
    ),
  )
  if (failure?.code === 'MESH0406') return EXIT_NOT_FOUND
  return EXIT_MESH_FAILED
}
