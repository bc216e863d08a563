/**
 * `mesh run`: runs one command on the mesh as if it ran locally, passing through its standard streams and the exit code.
 *
 * The command becomes a derivation with one input tree and one output directory, both using relative paths. A shell
 * script copies the inputs into the working directory, runs the command and collects the outputs. The command is passed
 * as the script's arguments, so no quoting is needed.
 */
import { readlinkSync } from 'node:fs'
import { dirname, join, relative, resolve } from 'node:path'
import { EXIT, hasCode, MeshError } from '../../base/errors.ts'
import { OutputHold } from '../../client/submit/output-hold.ts'
import { decisiveAttempt } from '../../wire/api/decisive-attempt.ts'
import { PRIORITY_DEFAULT } from '../../wire/api/api.ts'
import {
  ARGS_MAX,
  DEFAULT_LIMITS,
  DEFAULT_NEEDS,
  type Derivation,
} from '../../wire/jobs/derivation.ts'
import { inVirtualMachine } from '../../wire/jobs/field-guards.ts'
import { DerivationName, VariableName } from '../../wire/core/names.ts'
import { SYSTEM_FORMAT_HINT, normalizeSystemName } from '../../wire/core/systems.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { FOLLOW_RECONNECT_TIMEOUT_MS, openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { composeTree, segmentsOf } from '../../client/upload/compose-tree.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { ingestPath } from '../graph-file/ingest-plan.ts'
import { withImageLayers } from '../image/image-layers.ts'
import { resolveOrPullImage } from '../../client/submit/obtain-image.ts'
import { errorJson } from '../../base/error-report.ts'
import { errorLines, toClientErrorReport } from '../../client/invocation/report-error.ts'
import { checkWritable } from '../../client/outputs/output-directory.ts'
import { ProjectInputFinder } from '../../compile/cc/project-input-finder.ts'
import { randomId } from '../../base/random.ts'
import { verifyBlobStream } from '../../files/verify-blob-stream.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { refOfBytes } from '../../wire/core/digest.ts'
import { chooseInputs } from '../run/named-paths.ts'
import {
  chmodScript,
  modesOf,
  parseRunReport,
  readInputStats,
  readUmask,
  type InputStats,
  type RunReport,
} from '../run/run-modes.ts'
import { StandardInput } from '../run/standard-input.ts'
import { isPathUnder, missingInputHint, statOf } from '../run/run-inputs.ts'
import { checkOutputsBehindLinks, hardLinkScript, withLinkTargets } from '../run/output-links.ts'
import { downloadRunOutputs, identifyOutputs, type RunFiles } from '../run/run-outputs.ts'
import { touchScript, whyTimesMatter } from '../run/run-times.ts'
import { escapedVariableName, RUN_SCRIPT } from '../run/run-script.ts'
import { submitGraph, thisSystem } from '../../client/submit/submission.ts'
import { meshCommand, paint, printableLine } from '../../client/text/style.ts'
import { parseDuration, parseSize } from '../../base/units.ts'
import { retryIfInputsChange } from '../../client/upload/retry-on-change.ts'
import { Upload } from '../../client/upload/upload.ts'
import { resultJson } from '../submit/follow.ts'
import { findOnPath } from '../../io/fs/find-program.ts'
import { warnIfRootUnreachable } from '../../client/api/unreachable-root.ts'
import { CommandOutputStreamer } from '../run/command-output-streamer.ts'
import {
  EXIT_INTERRUPTED,
  followRun,
  type FinishedRun,
  type RunDeps,
  type SubmittedRun,
} from '../run/run-follow.ts'
import { parseVmOptions } from '../run/vm-options.ts'
import { withRequiredProgram } from '../run/run-program.ts'
import { offerSources } from '../../client/upload/source-offers.ts'

/** Exit codes for failures outside the command, following `docker run`, `env` and shells. */
const EXIT_MESH_FAILED = 125
const EXIT_NOT_FOUND = 127

/** Maximum size of the list of the outputs' modes. */
const REPORT_BYTES_MAX = 256 * 1024 * 1024
/** After a command that took this long, a terminal is told about `--cache`. */
const SLOW_COMMAND_MS = 10_000

/** `replace` runs the command even if it has a cached result, and caches the new one. */
type Caching = 'none' | 'use' | 'replace'

/** The working directory as the job gets it. */
interface SentFiles {
  readonly sent: Entry | undefined
  readonly stats: InputStats
}

export async function run(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args, { patienceMs: FOLLOW_RECONNECT_TIMEOUT_MS })
  try {
    return await runOn(client, context, args)
  } catch (error) {
    const report = toClientErrorReport(error)
    if (args.flag('json')) await printJson(context.stdout, errorJson(report))
    else await printLines(context.stderr, errorLines(report, context.stderr.style))
    return EXIT_MESH_FAILED
  }
}

async function runOn(client: Client, context: Context, args: Arguments): Promise<number> {
  const given = args.all('out').map((path) => relativePath('-o', path))
  if (given.includes(''))
    throw new MeshError('MESH0002', '-o .: the working directory cannot be an output', {
      hints: ['name the files and directories that the command writes'],
    })
  const omitted = args.all('omit').map((path) => relative(context.cwd, resolve(context.cwd, path)))
  const { outputs, links } = withLinkTargets(
    context.cwd,
    { outputs: given, omitted },
    given.filter((_, at) => args.all('out')[at]?.endsWith('/')),
  )
  const identities = identifyOutputs(context.cwd, outputs)
  if (outputs.length > 0) await checkWritable(context.cwd)
  for (const path of outputs) await checkWritable(dirname(join(context.cwd, path)))
  const project = new ProjectInputFinder(context.cwd, context.env)
  const inputs = chooseInputs(
    context.cwd,
    args.operands,
    {
      inputs: args.all('input').map((path) => relativePath('-i', path)),
      outputs,
      omitted,
    },
    project,
  )
  inputs.push(...links)
  checkOutputsBehindLinks(context.cwd, { inputs, outputs, omitted })
  const plain = describe(args, outputs)
  const names = args.all('image')
  const system = systemOf(args)
  const images = await Promise.all(
    names.map((name) => resolveOrPullImage(client, name, { system })),
  )
  const vm = await parseVmOptions(client, args, system)
  const say = (text: string): void =>
    void context.stderr.write(
      `${paint(context.stderr.style, 'dim', `mesh: ${printableLine(text)}`)}\n`,
    )
  for (const warning of project.warnings)
    say(`warning: ${warning}; mesh cc compiles as this machine does`)
  // Print notices only on a terminal, so that scripts see just the command's output.
  const notice = (text: string): void => {
    if (context.stderr.isTty) say(text)
  }
  const program = args.operand(0)
  const found = findOnPath(program, context.env['PATH'] ?? '')
  using stdin = new StandardInput(context, say)
  await stdin.read()
  let files: SentFiles = { sent: undefined, stats: new Map() }
  await using holds = new AsyncDisposableStack()
  let hold: OutputHold | undefined
  const submit = (requiresProgram: boolean, caching: Caching): Promise<SubmittedRun> =>
    retryIfInputsChange(async () => {
      const upload = new Upload()
      files = await packInputs(context, upload, inputs, { omitted, links })
      const pendingInput = stdin.pending
      const filled = withInputs(plain, {
        inputs: files.sent,
        mesh_chmod: addText(upload, chmodScript(modesOf(files.stats))),
        mesh_times: caching === 'none' ? addText(upload, touchScript(files.stats)) : undefined,
        mesh_links: addText(upload, hardLinkScript(files.stats, outputs)),
        mesh_stdin: await stdin.addTo(upload),
      })
      if (outputs.length > 0 || 'mesh_stdin' in filled.inputs)
        filled.outputs = ['mesh_report', 'out']
      if (pendingInput !== undefined) filled.env = { ...filled.env, mesh_blocks: '1' }
      if (caching !== 'use') filled.run = { ...filled.run, cache: false }
      // With a key of its own, no node of any version can take the job or its result for another's.
      if (caching === 'none')
        filled.env = { ...filled.env, mesh_run: randomId(context.random, 'run') }
      const described = vm === undefined ? filled : inVirtualMachine(filled, vm)
      const placed = withImageLayers(described, images, args.text('system') === undefined)
      const whole = withRequiredProgram(placed, program, found)
      const derivation = requiresProgram ? whole : { ...whole, tools: [] }
      if (requiresProgram) for (const text of upload.leftOut) say(text)
      const { name } = derivation
      const { id } = await submitGraph(
        { client, context, upload },
        {
          graph: { v: 1, name, derivations: [derivation], wanted: [name] },
          priority: PRIORITY_DEFAULT,
          keepGoing: false,
          noWait: false,
          takesCopy: true,
          replacesCached: caching === 'replace',
        },
        notice,
      )
      holds.use(offerSources(client, upload))
      await hold?.[Symbol.asyncDispose]()
      if (derivation.outputs.length > 1) hold = holds.use(new OutputHold(client, id))
      return { id, derivation, pendingInput }
    }, notice)
  const output = new CommandOutputStreamer(client, context)
  const deps = { client, context, output, say, notice }
  const follow = async (requiresProgram: boolean, caching: Caching): Promise<FinishedRun> => {
    const result = await followRun(deps, await submit(requiresProgram, caching))
    // If no worker has the program, run anyway, so that the worker's shell produces the usual message and exit code.
    if (result === 'no program') return follow(false, caching)
    if (result === undefined)
      throw new MeshError('MESH0001', 'the request was not followed to its end')
    if (result !== 'has input') return result
    await output.restart()
    await stdin.complete()
    notice('standard input has ended, so the command starts again with it')
    return follow(requiresProgram, caching)
  }
  const execute = async (caching: Caching): Promise<readonly [FinishedRun, number]> => {
    const result = await follow(true, caching)
    try {
      const { code, unreadBytes } = await finish(deps, result, {
        outputs,
        identities,
        sent: files.sent,
        sentModes: modesOf(files.stats),
      })
      stdin.leave(unreadBytes)
      return [result, code]
    } catch (error) {
      // Only a command that may be cached is known to have no other effects.
      if (caching !== 'use' || !hasCode(error, 'MESH0501')) throw error
      notice(
        `no node has the ${result.job?.cached === true ? 'cached ' : ''}output, so the command runs again`,
      )
      return execute('replace')
    }
  }
  const readStats = (): InputStats =>
    readInputStats(
      context.cwd,
      outermostOf(inputs).filter((path) => statOf(context.cwd, path) !== undefined),
      { omitted, links },
    )
  const obstacle = args.flag('cache')
    ? whyTimesMatter(context, args.operands, readStats, outputs)
    : undefined
  if (obstacle !== undefined)
    say(`this run is not cached: ${obstacle}; to cache it, git add or --omit such files`)
  const isCached = args.flag('cache') && obstacle === undefined
  const caching = isCached ? (args.flag('no-cache') ? 'replace' : 'use') : 'none'
  const [followed, code] = await execute(caching)
  const { request: ended, job } = followed
  if (job?.cached === true)
    notice('this result is from the cache; add --no-cache to run the command again')
  else if (!args.flag('cache') && code === 0 && ended.serialMs >= SLOW_COMMAND_MS)
    notice('this result is not cached; with --cache, an equal command reuses it')
  const hint =
    code === 0
      ? undefined
      : missingInputHint(context.cwd, args.operands, { inputs, outputs, stderr: output.stderrTail })
  if (hint !== undefined) say(hint)
  const exitCode = followed.isInterrupted && ended.state === 'cancelled' ? EXIT_INTERRUPTED : code
  // The JSON result is always the last line, and on a line of its own.
  if (args.flag('json')) {
    if (output.isMidLine) await context.stdout.write('\n')
    await printJson(context.stdout, { ...resultJson(ended), exitCode })
  }
  return exitCode
}

/** Normalizes a relative path. Throws MESH0002 if it is outside the working directory. */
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

/** A path below another input is sent as part of that input. */
const outermostOf = (paths: readonly string[]): string[] =>
  [...new Set(paths)].filter(
    (path, _, all) => !all.some((other) => other !== path && isPathUnder(path, other)),
  )

async function packInputs(
  context: Context,
  upload: Upload,
  paths: readonly string[],
  { omitted, links }: Record<'omitted' | 'links', readonly string[]>,
): Promise<SentFiles> {
  const wanted = outermostOf(paths)
  const entries = new Map<string, Entry>()
  for (const path of wanted) {
    const isOmitted = (below: string): boolean => omitted.includes(join(path, below))
    entries.set(
      path,
      links.includes(path)
        ? { kind: 'symlink', target: readlinkSync(join(context.cwd, path)) }
        : await ingestPath(upload, context.cwd, path || '.', { isOmitted }),
    )
  }
  return {
    sent: entries.size === 0 ? undefined : (entries.get('') ?? composeTree(upload, entries)),
    stats: readInputStats(context.cwd, wanted, { omitted, links }),
  }
}

function addText(upload: Upload, text: string): Entry | undefined {
  if (text === '') return undefined
  const bytes = Buffer.from(text)
  const ref = refOfBytes(bytes)
  upload.addBytes(ref.digest, bytes)
  return { kind: 'file', executable: false, ...ref }
}

function withInputs(
  derivation: Derivation,
  entries: Readonly<Record<string, Entry | undefined>>,
): Derivation {
  const inputs: Derivation['inputs'] = {}
  for (const [name, entry] of Object.entries(entries))
    if (entry !== undefined) inputs[name] = { kind: 'entry', entry }
  return { ...derivation, inputs }
}

const systemOf = (args: Arguments): string =>
  args.parsed('system', normalizeSystemName, SYSTEM_FORMAT_HINT) ?? thisSystem()

/** Returns the derivation without its inputs. */
function describe(args: Arguments, outputs: readonly string[]): Derivation {
  const env: Record<string, string> = { mesh_umask: readUmask() }
  for (const pair of args.all('env')) {
    const [name = '', ...rest] = pair.split('=')
    if (rest.length === 0 || !VariableName.safeParse(name).success)
      throw new MeshError('MESH0002', `--env ${pair}: expected KEY=VALUE`)
    env[escapedVariableName(name)] = rest.join('=')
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
      { hints: ['write them to an input file: -i FILE, and there xargs, or @FILE'] },
    )
  return {
    name: DerivationName.safeParse(name).success ? name : 'run',
    builder: '/bin/sh',
    args: [...words, ...args.operands],
    env,
    inputs: {},
    outputs: ['out'],
    system: systemOf(args),
    hosts: [],
    variants: [],
    network: args.flag('network'),
    sealed: !args.flag('unsealed'),
    tools: [],
    needs: {
      ...DEFAULT_NEEDS,
      cpus: { min: cpus, max: cpus },
      memoryBytes:
        args.parsed('memory', parseSize, 'a size such as "8 GiB"') ?? DEFAULT_NEEDS.memoryBytes,
      diskBytes:
        args.parsed('disk', parseSize, 'a size such as "20 GiB"') ?? DEFAULT_NEEDS.diskBytes,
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

async function readReport(
  client: Client,
  entry: Entry | undefined,
): Promise<RunReport | undefined> {
  if (entry?.kind !== 'file') return undefined
  const ref = { digest: entry.digest, size: entry.size }
  const pieces = verifyBlobStream(client.blob(ref), ref)
  const bytes = await collectBytes(pieces, REPORT_BYTES_MAX, 'the list of the modes of the outputs')
  return parseRunReport(Buffer.from(bytes).toString())
}

/** Delivers the command's output and files. Returns its exit code, or mesh's own if mesh failed. */
async function finish(
  { client, context, output, say }: RunDeps,
  { request, job }: FinishedRun,
  { outputs, ...files }: Omit<RunFiles, 'made'> & { readonly outputs: readonly string[] },
): Promise<{ readonly code: number; readonly unreadBytes?: number | undefined }> {
  using _ = job && warnIfRootUnreachable({ client, clock: context.clock }, job.id, say)
  if (request.state === 'done') {
    const loss = job && (await output.complete(job))
    if (loss !== undefined)
      throw new MeshError('MESH0501', `the output of the command is incomplete: ${loss}`, {
        hints: ['run the command again'],
      })
    const [{ out: entry, mesh_report: reported } = {}] = Object.values(request.outputs)
    const report = await readReport(client, reported)
    if (entry !== undefined && outputs.length > 0)
      await downloadRunOutputs(
        { read: client.blob, clock: context.clock, random: context.random, say },
        { ...files, made: entry, report },
        {
          cwd: context.cwd,
          outputs,
        },
      )
    return { code: EXIT.ok, unreadBytes: report?.unreadBytes }
  }
  const [failure] = request.failures
  const attempt = decisiveAttempt(job?.attempts ?? [])
  if (failure?.code === 'MESH0401' && job !== undefined && attempt !== undefined) {
    const loss = await output.complete(job)
    if (loss !== undefined) say(loss)
    if (failure.kept !== undefined)
      await context.stderr.write(
        `mesh: what it left is kept: ${meshCommand(context.stderr.style, `get ${failure.kept} -o DIR`)}\n`,
      )
    return { code: attempt.exitCode ?? EXIT.buildFailed }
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
            hints: [...(request.hints ?? []), `mesh explain ${failure.code}`],
            exit: EXIT_MESH_FAILED,
          },
      context.stderr.style,
    ),
  )
  return { code: failure?.code === 'MESH0406' ? EXIT_NOT_FOUND : EXIT_MESH_FAILED }
}
