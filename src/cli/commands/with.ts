/** `mesh with` and `mesh make`: run a build with the compilers of the mesh in PATH, and print its summary. */
import { basename, resolve } from 'node:path'
import { sleep } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { liveStatOf } from '../../proc/process-stat.ts'
import { RequestView, Status } from '../../wire/api/api.ts'
import type { BuildReportRequest } from '../../wire/jobs/build-report.ts'
import type { BuildVerdict } from '../../wire/jobs/build-details.ts'
import { BuildPage } from '../../compile/build/build-page.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import { BuildLog, type BuildStats } from '../../compile/build/build-log.ts'
import { BUILD_PID_ENV, buildIdentityOfProcess } from '../../compile/build/identity.ts'
import { jobCountFor, withJobCount } from '../../compile/build/job-count.ts'
import { writeCompilerWrappers } from '../../compile/cc/launchers.ts'
import { settingsOf } from '../../compile/local/settings.ts'
import { statsLines, compileCountOf } from '../../compile/build/stats.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { runCommand } from '../jobserver/command-process.ts'

const SUMMARY_ROWS_MAX = 3
/** The exit codes of a command that SIGHUP, SIGINT or SIGTERM has ended. */
const INTERRUPTED: ReadonlySet<number> = new Set([129, 130, 143])
const CLOSE_MS_MAX = 3_000
const PROGRAM_CHARS_MAX = 100
const POLL_MS = 5
/** Maps the options that select a daemon to the environment variables that pass them to each compile. */
const ROUTES = { node: 'MESH_NODE', socket: 'MESH_SOCKET', data: 'MESH_DATA' } as const

export const make = (context: Context, args: Arguments): Promise<number> =>
  withMesh(context, args.withOperands(['make', ...args.operands]))

export async function withMesh(context: Context, args: Arguments): Promise<number> {
  const { stdout, stderr, cwd, pid } = context
  const settings = settingsOf(context.env)
  const given = args.parsed(
    'jobs',
    (text) => (/^[1-9]\d*$/.test(text) ? Number(text) : undefined),
    'a number above 0',
  )
  const mesh = settings.isLocal
    ? undefined
    : await connect(context, args, { mayFail: settings.hasFallback, isQuiet: given !== undefined })
  using _ = mesh?.client
  const jobs = given ?? jobCountFor(mesh?.status.cpus.total ?? 0)
  const launchers = writeCompilerWrappers(context, settings.directory)
  const { words, env } = withJobCount(args.operands, context.env, jobs)
  const identity = buildIdentityOfProcess(liveStatOf(pid) ?? { pid, startTicks: 0 })
  const page = mesh?.status.root.connected
    ? new BuildPage(mesh.client, identity, args.operands)
    : undefined
  const { code, problem } = await runCommand({
    words,
    cwd,
    env: {
      ...env,
      ...routeOf(context, args),
      ...launchers,
      ...(args.flag('thinlto') && { MESH_CC_THINLTO: '1' }),
      [BUILD_PID_ENV]: String(pid),
    },
    hasTerminal: stdout.isTty || stderr.isTty,
  })
  if (problem !== undefined) await stderr.write(`mesh: ${problem}\n`)
  const { id } = identity
  const log = new BuildLog(settings.directory, id)
  const stats = log.stats()
  const isInterrupted = INTERRUPTED.has(code)
  const isResidentOpen = !isInterrupted && log.residentRequest() === 'open'
  if (isResidentOpen) await closeByResident(context, log)
  const hasPage = (await page?.end(verdictOf(args.operands, code, log), stats)) === true
  if (!hasPage && !isResidentOpen) await close(context, args, { stats, isInterrupted })
  const dashboard = hasPage ? mesh?.status.dashboard : undefined
  const url = dashboard === undefined ? null : `${dashboard}/requests/${id}`
  if (args.flag('json')) await printJson(stdout, { v: 1, exit: code, jobs, build: stats, url })
  else if (compileCountOf(stats) > 0 || code !== 0) {
    const options = { style: stderr.style, width: stderr.columns() }
    await printLines(stderr, [
      ...(compileCountOf(stats) > 0 ? ['', ...statsLines(stats, options, SUMMARY_ROWS_MAX)] : []),
      ...(url === null ? [] : ['', `this build: ${url}`]),
    ])
  }
  return code
}

function verdictOf(
  [program = '']: readonly string[],
  exit: number,
  { wasCancelled }: BuildLog,
): BuildVerdict {
  const name = basename(program).slice(0, PROGRAM_CHARS_MAX).toWellFormed()
  if (exit === 0) return { state: 'done', exit, text: `${name} succeeded` }
  if (INTERRUPTED.has(exit)) return { state: 'cancelled', exit, text: `${name} was interrupted` }
  if (wasCancelled) return { state: 'cancelled', exit, text: 'the build was cancelled on the mesh' }
  return { state: 'failed', exit, text: `${name} exited with ${exit}` }
}

/** Returns undefined if the mesh is unreachable and the build can go on. With `isQuiet`, the compiles report the problem. */
async function connect(
  context: Context,
  args: Arguments,
  { mayFail, isQuiet }: { readonly mayFail: boolean; readonly isQuiet: boolean },
): Promise<{ readonly client: Client; readonly status: Status } | undefined> {
  let client: Client | undefined
  try {
    client = await openClient(context, args)
    return { client, status: await client.json(Status, '/api/status') }
  } catch (error) {
    client?.[Symbol.dispose]()
    if (isQuiet) return undefined
    if (!mayFail) throw error
    await context.stderr.write(`mesh: the build runs on this machine: ${messageOf(error)}\n`)
    return undefined
  }
}

/** Returns the variables that select the daemon. Paths are made absolute, since compiles run in other directories. */
function routeOf({ cwd, env }: Context, args: Arguments): Record<string, string | undefined> {
  const isGiven = Object.keys(ROUTES).some((option) => args.flag(option))
  return Object.fromEntries(
    Object.entries(ROUTES).map(([option, variable]) => {
      const value = isGiven ? args.text(option) : env[variable]
      return [variable, value && option !== 'node' ? resolve(cwd, value) : value]
    }),
  )
}

/** Signals the resident client process to close the request, and waits briefly for that. */
async function closeByResident({ clock }: Context, log: BuildLog): Promise<void> {
  const untilMs = clock.nowMs() + CLOSE_MS_MAX
  log.add({ ended: 'command' })
  while (log.residentRequest() === 'open' && clock.nowMs() < untilMs) await sleep(clock, POLL_MS)
}

/** Closes the request at a root that takes no verdict, instead of waiting for the root's idle timeout. */
async function close(
  context: Context,
  args: Arguments,
  { stats, isInterrupted }: { readonly stats: BuildStats; readonly isInterrupted: boolean },
): Promise<void> {
  const id = stats.requests.at(-1)
  if (id === undefined) return
  try {
    using client = await openClient(context, args, { patienceMs: 0 })
    const order: BuildReportRequest = { report: stats, isLast: !isInterrupted }
    await client.send(RequestView, 'POST', `/api/requests/${id}/report`, order)
    if (isInterrupted) await client.send(RequestView, 'POST', `/api/requests/${id}/cancel`)
  } catch {
    // Keep the build's exit status. The root eventually closes the request itself.
  }
}
