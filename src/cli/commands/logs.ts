/** `mesh logs`: prints the live or stored output of jobs. */
import { EXIT, hasCode, MeshError } from '../../base/errors.ts'
import { decisiveAttempt, restartTextOf } from '../../wire/api/decisive-attempt.ts'
import type { AttemptView, JobView } from '../../wire/api/api.ts'
import { DerivationName } from '../../wire/core/names.ts'
import { LogLocation } from '../../wire/logs/log-messages.ts'
import { LogView } from '../../wire/logs/log-view.ts'
import { FOLLOW_RECONNECT_TIMEOUT_MS, openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { Context } from '../../client/invocation/context.ts'
import { buildStartMs, logPrinter, type LogJobAndAttempt } from '../views/log-printer.ts'
import { warnIfRootUnreachable } from '../../client/api/unreachable-root.ts'
import { parseLogFilter } from '../../client/options/log-filter.ts'
import { parseTimeOption } from '../../client/options/moment.ts'
import { readLog } from '../../client/api/read-log.ts'
import { refersToRequest, resolveJob, resolveJobs } from '../../client/api/resolve-job.ts'
import { paint, stripControlSequences, printableLine } from '../../client/text/style.ts'

/** Maximum number of logs that `--failed` prints. */
const FAILED_MAX = 1_000

interface Reading {
  readonly client: Client
  readonly context: Context
  readonly args: Arguments
  readonly signal: AbortSignal
}

export async function logs(context: Context, args: Arguments): Promise<number> {
  const wanted = parseWanted(args, context.clock.wallMs())
  if (args.flag('offset') && args.flag('failed'))
    throw new MeshError('MESH0002', 'mesh logs: --offset and --failed contradict each other')
  using client = await openClient(
    context,
    args,
    args.flag('follow') ? { patienceMs: FOLLOW_RECONNECT_TIMEOUT_MS } : undefined,
  )
  const reading = { client, context, args, signal: new AbortController().signal }
  if (args.flag('failed')) return await failedLogs(reading, args.operand(0), wanted)
  const { text, n } = splitNumber(args.operand(0))
  const number = n ?? args.parsed('attempt', wholeNumber, 'a number')
  let job: JobView
  try {
    job = await resolveJob(client, text)
  } catch (error) {
    const kept = hasCode(error, 'MESH0601') ? await findKept(reading, text, number) : undefined
    if (kept === undefined) throw error
    await show(reading, kept, wanted)
    return EXIT.ok
  }
  const attempt = attemptOf(job, number, text)
  using _ = args.flag('follow')
    ? warnIfRootUnreachable(
        { client, clock: context.clock },
        job.id,
        (line) => void context.stderr.write(`mesh: ${printableLine(line)}\n`),
      )
    : undefined
  await show(reading, { job, attempt }, wanted)
  // Follow later attempts too, for example after the first node was lost.
  if (args.flag('follow') && number === undefined && attempt?.id !== text)
    await followOn(reading, job, attempt, wanted)
  return EXIT.ok
}

/** Finds the log of a job that the root has forgotten, and says which it is. Returns undefined if `text` can mean none. */
async function findKept(
  { client, context }: Reading,
  text: string,
  number: number | undefined,
): Promise<LogJobAndAttempt | undefined> {
  if (!text.split('/').every((word) => DerivationName.safeParse(word).success)) return undefined
  const { kept } = await client.call('GET /api/jobs/{id}/log-target', LogLocation, {
    id: text,
    query: { attempt: number?.toString() },
  })
  if (kept === undefined) return undefined
  const { request, job, name, attempt, n, node, peerId, host, startedAtWall, unsearched } = kept
  const whose = request === '' ? `${name} ${attempt}`.trim() : `${request}/${name}`
  const ended = new Date(kept.endedAtWall).toISOString()
  const gap = unsearched.length === 0 ? '' : `; not searched: ${unsearched.join(', ')}`
  const note = `the log of ${whose}, which ended on ${node} at ${ended}${gap}`
  await context.stderr.write(`mesh: ${printableLine(note)}\n`)
  return {
    job: { id: job || attempt, request, name },
    attempt: {
      id: attempt,
      node,
      peerId,
      host,
      ...(n !== undefined && { n }),
      ...(startedAtWall !== undefined && { startedAt: new Date(startedAtWall).toISOString() }),
    },
  }
}

/** The log filters. `sinceWall` is separate because log times are relative to the start of each attempt. */
interface Wanted {
  readonly view: LogView
  readonly sinceWall: number | undefined
}

function parseWanted(args: Arguments, nowWall: number): Wanted {
  const streams = args.parsed(
    'stream',
    (text) => LogView.shape.streams.safeParse(text.split(',')).data,
    'stdout, stderr or mesh, several with commas',
  )
  const sinceWall = parseTimeOption(args, 'since', { nowWallMs: nowWall, side: 'past' })
  const view = { ...(streams === undefined ? {} : { streams }), ...parseLogFilter(args, 'logs') }
  return { view, sinceWall }
}

function wholeNumber(text: string): number | undefined {
  return /^\d{1,15}$/.test(text) ? Number(text) : undefined
}

/** `JOB#2` is the second attempt of JOB. */
function splitNumber(text: string): { readonly text: string; readonly n: number | undefined } {
  const match = /^(.+)#(\d{1,9})$/.exec(text)
  if (match?.[1] === undefined) return { text, n: undefined }
  return { text: match[1], n: Number(match[2]) }
}

/** Selects the attempt to show. Returns undefined if the job has not started or was a cache hit. */
function attemptOf(
  job: JobView,
  number: number | undefined,
  text: string,
): AttemptView | undefined {
  if (number === undefined)
    return job.attempts.find(({ id }) => id === text) ?? decisiveAttempt(job.attempts)
  const attempt = job.attempts.find(({ n }) => n === number)
  if (attempt === undefined)
    throw new MeshError('MESH0601', `${job.name} (${job.id}) has no attempt ${number}`, {
      hints: [`it has ${job.attempts.length}: mesh jobs show ${job.id}`],
    })
  return attempt
}

async function show(
  { client, context, args, signal }: Reading,
  subject: LogJobAndAttempt,
  { view, sinceWall }: Wanted,
): Promise<void> {
  const { job, attempt } = subject
  const offsetBytes = args.parsed('offset', wholeNumber, 'a number of bytes')
  const startMs = buildStartMs(attempt)
  const sinceMs =
    sinceWall === undefined || startMs === undefined ? 0 : Math.max(0, sinceWall - startMs)
  const whole = { ...view, ...(sinceMs === 0 ? {} : { sinceMs: Math.round(sinceMs) }) }
  const printer = logPrinter(context, subject, {
    isJson: args.flag('json'),
    hasTimes: args.flag('timestamps'),
    isRaw: args.flag('raw'),
  })
  for await (const record of readLog(client, context, {
    job: job.id,
    ...(attempt === undefined ? {} : { attempt: attempt.id }),
    ...(offsetBytes === undefined ? {} : { offsetBytes }),
    ...(Object.keys(whole).length === 0 ? {} : { view: whole }),
    follow: args.flag('follow'),
    signal,
  }))
    await printer.print(record)
  await printer.end()
}

/** Follows the logs of subsequent attempts until the job ends. */
async function followOn(
  reading: Reading,
  before: JobView,
  shown: AttemptView | undefined,
  wanted: Wanted,
): Promise<void> {
  const { client, context, args } = reading
  let last = shown
  for (;;) {
    const job = await resolveJob(client, before.id)
    const at = job.attempts.findIndex(({ id }) => id === last?.id)
    // If no attempt was known yet, the log just followed was that of the first attempt.
    const next = last === undefined ? job.attempts[1] : job.attempts[at + 1]
    if (next !== undefined) {
      const stopped = job.attempts[job.attempts.indexOf(next) - 1]
      if (stopped?.error)
        await context.stderr.write(`mesh: ${printableLine(restartTextOf(stopped, next))}\n`)
      if (!args.flag('json')) await printHead(context, { job, attempt: next })
      await show(reading, { job, attempt: next }, wanted)
      last = next
    } else if (job.state === 'done' || job.state === 'failed' || job.state === 'cancelled') return
    else if (last === undefined) last = job.attempts[0]
    else await awaitNews(client, job)
  }
}

/** Resolves when something about the job changes, or its request has ended. */
async function awaitNews(client: Client, job: JobView): Promise<void> {
  const stop = new AbortController()
  const before = JSON.stringify([job.state, job.attempts.length])
  try {
    for await (const event of client.events(job.request, stop.signal, () => undefined)) {
      if (event.type === 'end') return
      if (event.type !== 'job' || event.job.id !== job.id) continue
      if (JSON.stringify([event.job.state, event.job.attempts.length]) !== before) return
    }
  } finally {
    stop.abort()
  }
}

/** Prints the log of each failed job of a request, under a header line. */
async function failedLogs(reading: Reading, text: string, wanted: Wanted): Promise<number> {
  const { client, context, args } = reading
  const meant = await resolveJobs(client, text)
  const jobs = refersToRequest(text, meant) ? meant : meant.slice(0, 1)
  const failed = jobs.filter(
    ({ attempts, state }) =>
      state === 'failed' || attempts.some((attempt) => attempt.state === 'failed'),
  )
  for (const [at, job] of failed.slice(0, FAILED_MAX).toReversed().entries()) {
    const attempt = job.attempts.findLast(({ state }) => state === 'failed') ?? job.attempts.at(-1)
    if (!args.flag('json')) {
      if (at > 0) await context.stdout.write('\n')
      await printHead(context, { job, attempt })
    }
    if (attempt !== undefined) await show(reading, { job, attempt }, wanted)
  }
  if (failed.length === 0 && !args.flag('json'))
    await context.stderr.write(`nothing of ${text} has failed\n`)
  return EXIT.ok
}

async function printHead(
  { stdout }: Context,
  { job, attempt }: { readonly job: JobView; readonly attempt: AttemptView | undefined },
): Promise<void> {
  const whose = `${job.request}/${job.name}  ${job.id}`
  const where =
    attempt === undefined
      ? 'never begun'
      : `attempt ${attempt.n}  ${attempt.node}  ${attempt.arch}-${attempt.platform}  ${attempt.environment}  ${attempt.state}`
  const why = attempt?.error ?? ''
  const line = `==> ${whose}  ${where}${why === '' ? '' : `: ${printableLine(stripControlSequences(why))}`} <==`
  await stdout.write(`${paint(stdout.style, 'strong', line)}\n`)
}
