/** `mesh submit`: reads a derivation file, submits its graph as a request, and writes the outputs. */
import { existsSync } from 'node:fs'
import { resolve } from 'node:path'
import {
  DryRun,
  Priority,
  PRIORITY_DEFAULT,
  RequestView,
  WaitLimitMs,
  type Submission,
} from '../../wire/api/api.ts'
import { EXIT, MeshError } from '../../base/errors.ts'
import { OutputHold } from '../../client/submit/output-hold.ts'
import {
  VERIFICATION_BUILDS_MAX,
  withoutLending,
  type Graph,
  type RunLimits,
} from '../../wire/jobs/derivation.ts'
import { FOLLOW_RECONNECT_TIMEOUT_MS, openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { dryRunLines } from '../views/dry-run-view.ts'
import { openGraphSource } from '../submit/open-graph-source.ts'
import { checkOutputDirectory } from '../../client/outputs/output-directory.ts'
import { warnIfUnsatisfiable } from '../submit/warn-unsatisfiable.ts'
import {
  fetchOrRebuildOutputs,
  writeRequestResult,
  followWithProgress,
  resultJson,
} from '../submit/follow.ts'
import { OutputDownloadNotifier } from '../progress/outputs-notice.ts'
import { isQuiet, openProgress } from '../progress/progress.ts'
import { submitGraph, warnIfNoResponse } from '../../client/submit/submission.ts'
import { parseDuration, parseSize } from '../../base/units.ts'
import { buildLimitsOf } from '../../nix/builds/build-limits.ts'
import { randomId } from '../../base/random.ts'
import { EarlyUpload } from '../../client/upload/early-upload.ts'
import { retryIfInputsChange } from '../../client/upload/retry-on-change.ts'
import { TreeSizeCalculator } from '../../client/upload/tree-size.ts'
import { Upload } from '../../client/upload/upload.ts'
import { leadingDerivationsOf } from '../../jobs/large-graph.ts'
import { isLink, isStoreLink } from '../../client/outputs/store-links.ts'
import { leftOutSummaryOf, reportLeftOut } from '../nix-graph/left-out.ts'
import type { GraphSource } from '../../client/upload/graph-source.ts'
import {
  fetchComparison,
  keepsGoing,
  linkRequest,
  setChoiceOf,
  type SetChoice,
} from '../sets/set-options.ts'
import { offerSources } from '../../client/upload/source-offers.ts'

const OUT_DEFAULT = 'result'
const NIX_NEEDS_LINK =
  'result will be a directory, which Nix does not replace: remove it before nix build, or use -o'
const HINTS_MAX = 5
const TIME_LIMIT = 'seconds, a time such as 90m or 2d, or 0 for no limit'

export async function submit(context: Context, args: Arguments): Promise<number> {
  const priority =
    args.parsed('priority', parsePriority, 'a number from 0 to 100') ?? PRIORITY_DEFAULT
  const waitLimitMs = args.parsed('wait-limit', parseWaitLimit, 'a time up to 30d, such as 24h')
  const knownFailuresMs = args.parsed(
    'skip-failed',
    (text) => parseWaitLimit(/^\d+$/.test(text) ? `${text}s` : text),
    'a time up to 30d, such as 24h',
  )
  const verify = args.parsed('verify', parseVerify, `a number from 1 to ${VERIFICATION_BUILDS_MAX}`)
  const limits = buildLimitsOf({
    timeoutMs: args.parsed('timeout', parseTimeLimit, TIME_LIMIT),
    maxSilentMs: args.parsed('max-silent-time', parseTimeLimit, TIME_LIMIT),
    maxLogBytes: args.parsed('max-build-log-size', parseLogLimit, 'a size such as 1G, or 0'),
  })
  if (waitLimitMs !== undefined && args.flag('no-wait'))
    throw new MeshError('MESH0002', 'mesh submit: --no-wait and --wait-limit contradict each other')
  if (args.flag('detach') && args.flag('follow'))
    throw new MeshError('MESH0002', 'mesh submit: --detach and --follow contradict each other')
  const set = setChoiceOf(args)
  const source = await openGraphSource(context, args)
  const exit = await build(context, args, source, {
    priority,
    waitLimitMs,
    knownFailuresMs,
    verify,
    limits,
    set,
  })
  return await reportLeftOut(context, source.leftOut ?? new Map(), exit)
}

interface Choices extends Pick<Submission, 'priority' | 'waitLimitMs' | 'knownFailuresMs'> {
  readonly verify: number | undefined
  readonly limits: Partial<RunLimits>
  readonly set: SetChoice | undefined
}

async function build(
  context: Context,
  args: Arguments,
  source: GraphSource,
  { priority, waitLimitMs, knownFailuresMs, verify, limits, set }: Choices,
): Promise<number> {
  const out = args.text('out') ?? OUT_DEFAULT
  const directory = resolve(context.cwd, out)
  const isDry = args.flag('dry-run')
  const isWritten = !isDry && !args.flag('detach')
  if (isWritten && !args.flag('out')) refuseForeignLink(directory)
  if (isWritten) await checkOutputDirectory(directory, source.places)
  using client = await openClient(context, args, { patienceMs: FOLLOW_RECONNECT_TIMEOUT_MS })
  const progress = isDry ? undefined : openProgress(context, args.text('progress'))
  const onNotice = (text: string): void => progress?.notice(text)
  for (const hint of source.hints.slice(0, HINTS_MAX)) onNotice(hint)
  const isNew = isStoreLink(directory) || !existsSync(directory)
  if (isWritten && !args.flag('out') && source.placed !== undefined && isNew)
    onNotice(NIX_NEEDS_LINK)
  const read = async (early?: EarlyUpload): Promise<Read> => {
    const upload = new Upload({ outputs: directory })
    const graph = await source.graph(client, upload, early)
    const submission = {
      graph: withRun(args.flag('no-lending') ? withoutLending(graph) : graph, {
        ...limits,
        ...(verify === undefined ? {} : { verify }),
        ...(args.flag('keep-failed') ? { keepFailed: true } : {}),
      }),
      priority,
      keepGoing: keepsGoing(args),
      noWait: args.flag('no-wait'),
      takesCopy: !args.flag('detach'),
      ...(waitLimitMs === undefined ? {} : { waitLimitMs }),
      ...(knownFailuresMs === undefined ? {} : { knownFailuresMs }),
    }
    return { upload, submission, leftOut: source.leftOut }
  }
  if (progress === undefined) {
    return await dryRun(context, args, client, await retryIfInputsChange(read, onNotice))
  }
  const following = { client, context, progress }
  const { accepted, upload } = await retryIfInputsChange(
    () => readAndSubmit({ client, context, set }, read, onNotice),
    onNotice,
  )
  using offers = new DisposableStack()
  if (!args.flag('detach')) offers.use(offerSources(client, upload))
  await using hold = isWritten ? new OutputHold(client, accepted.id) : undefined
  const isSilent = args.flag('detach') || isQuiet(context, args)
  const mayWait =
    context.privateNode === undefined ? !args.flag('no-wait') : waitLimitMs !== undefined
  const outlook = warnIfUnsatisfiable(client, accepted.id, {
    isAll: isSilent,
    failsAtOnce: !mayWait && !args.flag('detach'),
    notice: (text) => (isSilent ? void context.stderr.write(`! ${text}\n`) : progress.notice(text)),
  })
  if (args.flag('detach')) await outlook
  const [first] = args.flag('detach')
    ? [undefined]
    : await Promise.all([followWithProgress(following, accepted.id), outlook])
  using notice = first && new OutputDownloadNotifier(context.clock, progress)
  const ended = first === undefined ? undefined : await fetchOrRebuildOutputs(following, first)
  if (ended === undefined) {
    if (!args.flag('detach')) {
      await leave(client, accepted.id)
      progress.notice(`${accepted.id} goes on: mesh wait ${accepted.id} -o result`)
    }
    const what = 'the request still needs this machine: no root or store node has all its sources'
    using _ = warnIfNoResponse(context.clock, (text) => progress.notice(text), what)
    await waitDetachable(client, accepted)
    progress.finish(undefined)
    if (args.flag('json')) await printJson(context.stdout, resultJson(accepted))
    else await context.stdout.write(`${accepted.id}\n`)
    return EXIT.ok
  }
  return await writeRequestResult(following, args, ended, {
    out,
    read: notice?.counting(client.blob) ?? client.blob,
    hold,
    placed: source.placed,
    leftOut: source.leftOut,
    compare: set && (() => fetchComparison(client, ended.request.id, { isExpected: true })),
  })
}

/** The link may be part of a checkout, so the user has not chosen its target. Throws MESH0209. */
function refuseForeignLink(path: string): void {
  if (isLink(path) && !isStoreLink(path))
    throw new MeshError('MESH0209', `${path} is a link; it is left alone`, {
      where: path,
      hints: [`to write into its target, give -o ${OUT_DEFAULT}`],
    })
}

interface Read extends Pick<GraphSource, 'leftOut'> {
  readonly upload: Upload
  readonly submission: Submission
}

async function readAndSubmit(
  {
    client,
    context,
    set,
  }: Pick<Choices, 'set'> & { readonly client: Client; readonly context: Context },
  read: (early?: EarlyUpload) => Promise<Read>,
  onNotice: (text: string) => void,
): Promise<{ readonly accepted: RequestView; readonly upload: Upload }> {
  const id = randomId(context.random, 'r')
  if (set !== undefined) await linkRequest(client, id, set)
  await using early =
    context.privateNode === undefined ? new EarlyUpload(client, id, onNotice) : undefined
  const { upload, submission, leftOut } = await read(early)
  if (set !== undefined && leftOut?.size)
    await linkRequest(client, id, set, leftOutSummaryOf(leftOut))
  for (const text of upload.leftOut) onNotice(text)
  await early?.finish(submission.graph, upload)
  const accepted = await submitGraph({ client, context, upload, id }, submission, onNotice)
  return { accepted, upload }
}

function parsePriority(text: string): number | undefined {
  return /^\d{1,3}$/.test(text) ? Priority.safeParse(Number(text)).data : undefined
}

function parseVerify(text: string): number | undefined {
  const count = /^\d$/.test(text) ? Number(text) : 0
  return count >= 1 && count <= VERIFICATION_BUILDS_MAX ? count : undefined
}

/** A bare number means seconds, as in Nix and Guix. */
const parseTimeLimit = (text: string): number | undefined =>
  /^\d+$/.test(text) ? Number(text) * 1000 : parseDuration(text)

const parseLogLimit = (text: string): number | undefined =>
  /^\d+$/.test(text) ? Number(text) : parseSize(text)

/** Overrides run options on every derivation. */
function withRun(graph: Graph, run: Partial<RunLimits>): Graph {
  const derivations = graph.derivations.map((derivation) => ({
    ...derivation,
    run: { ...derivation.run, ...run },
  }))
  return { ...graph, derivations }
}

function parseWaitLimit(text: string): number | undefined {
  const ms = parseDuration(text)
  return ms === undefined || ms === 0 ? undefined : WaitLimitMs.safeParse(ms).data
}

/** Reports that this client will not download the outputs, so that the mesh makes another replica. */
async function leave(client: Client, id: string): Promise<void> {
  try {
    await client.call('POST /api/requests/{id}/leave', RequestView, { id })
  } catch (error) {
    // If the root is unreachable, the request continues with one replica fewer.
    if (!(error instanceof MeshError) || error.code !== 'MESH0120') throw error
  }
}

/** Waits until the request needs no more data from this machine. */
async function waitDetachable(client: Client, accepted: RequestView): Promise<void> {
  if (accepted.detachable) return
  const stop = new AbortController()
  for await (const event of client.events(accepted.id, stop.signal, () => undefined, {
    isBrief: true,
  }))
    if (event.type === 'end' || (event.type === 'request' && event.request.detachable)) break
  stop.abort()
}

async function dryRun(
  context: Context,
  args: Arguments,
  client: Client,
  { upload, submission: whole }: Read,
): Promise<number> {
  const derivations = leadingDerivationsOf(whole.graph)
  const { length } = whole.graph.derivations
  const isCut = derivations.length < length
  if (isCut)
    await context.stderr.write(
      `! a dry run examines only the first ${derivations.length} of ${length} derivations; choose some with -A NAME\n`,
    )
  const wanted = isCut ? derivations.map(({ name }) => name) : whole.graph.wanted
  const submission = { ...whole, graph: { ...whole.graph, derivations, wanted } }
  const told = await client.call('POST /api/dry-run', DryRun, { body: submission })
  const answer = { ...told, derivations: await withTreeSizes(told, upload, submission) }
  if (args.flag('json')) {
    await printJson(context.stdout, { v: 1, ...answer })
    return EXIT.ok
  }
  const { stdout } = context
  await printLines(stdout, dryRunLines(answer, { style: stdout.style, width: stdout.columns() }))
  return EXIT.ok
}

/**
 * Corrects the input sizes of a dry run. The coordinator counts only the listing of a directory that was not uploaded,
 * and nothing for a derivation with unbuilt dependencies.
 */
async function withTreeSizes(
  { derivations }: DryRun,
  upload: Upload,
  { graph }: Submission,
): Promise<DryRun['derivations']> {
  const sizes = new TreeSizeCalculator(upload)
  const inputsOf = new Map(graph.derivations.map(({ name, inputs }) => [name, inputs]))
  return await Promise.all(
    derivations.map(async (derivation) => {
      let { inputBytes } = derivation
      for (const input of Object.values(inputsOf.get(derivation.name) ?? {})) {
        if (input.kind !== 'entry' || input.entry.kind === 'symlink') continue
        const countedBytes = derivation.state === 'unknown' ? 0 : input.entry.size
        inputBytes += (await sizes.of(input.entry)) - countedBytes
      }
      return { ...derivation, inputBytes }
    }),
  )
}
