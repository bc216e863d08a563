/** `mesh with` and `mesh make`: run a build with the compilers of the mesh in PATH, and print its summary. */
import { availableParallelism } from 'node:os'
import { basename, resolve } from 'node:path'
import { sleep } from '../../base/clock.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { liveStatOf, TICKS_PER_SECOND } from '../../proc/process-stat.ts'
import { RequestView } from '../../wire/api/api.ts'
import type { BuildReportRequest } from '../../wire/jobs/build-report.ts'
import type { BuildVerdict } from '../../wire/jobs/build-details.ts'
import { BuildPage } from '../../compile/build/build-page.ts'
import { openClient } from '../../client/api/client.ts'
import { BuildLog, type BuildStats } from '../../compile/build/build-log.ts'
import { BUILD_PID_ENV, buildIdentityOfProcess } from '../../compile/build/identity.ts'
import { inspectBuildDirectory } from '../../compile/build/build-directory.ts'
import { MeshContact } from '../../compile/build/mesh-contact.ts'
import { LocalCache } from '../../compile/job/local-cache.ts'
import { withUsableCache } from '../../compile/local/cache-directory.ts'
import {
  effectiveJobCount,
  hasCargoJobs,
  isMakeWithoutJobs,
  jobCountFor,
  withJobCount,
} from '../../compile/build/job-count.ts'
import { hasOtherRustWrapper, installLaunchers } from '../../compile/cc/launchers.ts'
import { settingsOf, type CompileSettings } from '../../compile/local/settings.ts'
import { statsLines, compileCountOf } from '../../compile/build/stats.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { runCommand, type SpawningContext } from '../jobserver/command-process.ts'
import { openGrowingJobserver } from '../jobserver/growing-jobserver.ts'
import { cpuQuotas } from '../../io/fs/cgroup-limits.ts'

const SUMMARY_ROWS_MAX = 3
/** The exit codes of a command that SIGHUP, SIGINT or SIGTERM has ended. */
const INTERRUPTED: ReadonlySet<number> = new Set([129, 130, 143])
const CLOSE_MS_MAX = 3_000
/** How long the user waits for the root to take the verdict. A node passes it on after an outage. */
const VERDICT_MS = { up: 5_000, down: 500 }
/** A command with less CPU time probably had nothing to compile. */
const BUSY_TICKS = 2 * TICKS_PER_SECOND
const PROGRAM_CHARS_MAX = 100
const POLL_MS = 5
/** Maps the options that select a daemon to the environment variables that pass them to each compile. */
const ROUTES = { node: 'MESH_NODE', socket: 'MESH_SOCKET', data: 'MESH_DATA' } as const

export const make = (context: Context, args: Arguments): Promise<number> =>
  withMesh(context, args.withOperands(['make', ...args.operands]))

export async function withMesh(context: Context, args: Arguments): Promise<number> {
  const { stdout, stderr, clock, pid } = context
  const wanted = settingsOf(context.env)
  const given = args.parsed(
    'jobs',
    (text) => (/^[1-9]\d*$/.test(text) ? Number(text) : undefined),
    'a number above 0',
  )
  const identity = buildIdentityOfProcess(liveStatOf(pid) ?? { pid, startTicks: 0 })
  const { id } = identity
  let page: BuildPage | undefined
  using pages = new DisposableStack()
  using mesh = wanted.isLocal
    ? undefined
    : new MeshContact(
        context,
        args,
        (client) => (page = pages.use(new BuildPage(client, identity, args.operands))),
      )
  const ended = exitOfEndedBuild(context)
  if (!wanted.hasFallback && given === undefined && ended === undefined) await mesh?.first
  const { settings, warning } = await withUsableCache(context, wanted)
  if (warning !== undefined) await stderr.write(`mesh: ${warning}\n`)
  const log = new BuildLog(settings.directory, id)
  const env = {
    ...routeOf(context, args),
    ...(warning !== undefined && { MESH_CC_CACHE: settings.directory, MESH_CC_CACHE_SIZE: '0' }),
    ...(args.flag('thinlto') && { MESH_CC_THINLTO: '1' }),
    [BUILD_PID_ENV]: String(pid),
  }
  const { code, jobs } =
    ended === undefined
      ? await runBuild(context, args.operands, { settings, mesh, log, given, env })
      : { code: ended, jobs: undefined }
  const isSilent = (await mesh?.finish(new LocalCache(context, settings))) === false
  const stats = log.stats()
  const isInterrupted = INTERRUPTED.has(code)
  const isResidentOpen = !isInterrupted && log.residentRequest() === 'open'
  if (isResidentOpen) await closeByResident(context, log)
  const limitMs = VERDICT_MS[log.isMeshDown || isSilent ? 'down' : 'up']
  const hasPage = (await page?.end(verdictOf(args.operands, code, log), stats, limitMs)) === true
  if (!hasPage && !isResidentOpen)
    await withTimeoutFallback(clock, close(context, args, { stats, isInterrupted }), {
      limitMs,
      late: undefined,
    })
  const dashboard = hasPage ? mesh?.status?.dashboard : undefined
  const url = dashboard === undefined ? null : `${dashboard}/requests/${id}`
  if (args.flag('json'))
    await printJson(stdout, {
      v: 1,
      exit: code,
      jobs: jobs ?? given ?? jobCountFor(mesh?.status?.cpus.total ?? 0),
      build: stats,
      url,
    })
  else if (compileCountOf(stats) > 0 || code !== 0) {
    const options = { style: stderr.style, width: stderr.columns() }
    // The charts of times would push a compiler's error off the screen.
    const shown = code === 0 ? stats : { ...stats, timing: undefined }
    await printLines(stderr, [
      ...(compileCountOf(stats) > 0 ? ['', ...statsLines(shown, options, SUMMARY_ROWS_MAX)] : []),
      ...(url === null ? [] : ['', `this build: ${url}`]),
    ])
  }
  // An unanswered connection would keep the process alive.
  return isSilent ? context.leave(code) : code
}

/** mesh-client.c passes its pid and the exit code if it has run the build, and lost the resident process meanwhile. */
function exitOfEndedBuild({ env, pid }: Context): number | undefined {
  const [owner, code] = (env['MESH_BUILD_EXIT'] ?? '').split(' ').map(Number)
  return owner === pid ? code : undefined
}

interface BuildOptions {
  readonly settings: CompileSettings
  readonly mesh: MeshContact | undefined
  readonly log: BuildLog
  /** The value of `--jobs`. */
  readonly given: number | undefined
  readonly env: Context['env']
}

/** Runs the command with the launchers and a job count. */
async function runBuild(
  context: SpawningContext,
  command: readonly string[],
  { settings, mesh, log, given, env }: BuildOptions,
): Promise<{ readonly code: number; readonly jobs: number }> {
  const { stdout, stderr, cwd, pid, clock } = context
  const startMs = clock.nowMs()
  const directory = inspectBuildDirectory(command, cwd)
  const launchers = installLaunchers(context, settings, directory)
  const obstacle =
    launchers.problem ??
    (directory.bypassed &&
      `${directory.bypassed} was configured without mesh; run mesh with -- cmake on it once`)
  if (obstacle !== undefined)
    await stderr.write(`mesh: the build runs on this machine: ${obstacle}\n`)
  let jobs = given ?? jobCountFor(0)
  const fitsMesh = given === undefined && obstacle === undefined && mesh !== undefined
  const finalJobs = (): number | undefined =>
    mesh?.status && log.hasBegun ? (jobs = jobCountFor(mesh.status.cpus.total)) : undefined
  using jobserver =
    fitsMesh && isMakeWithoutJobs(command, context.env)
      ? await openGrowingJobserver(context, command[0] ?? '', { jobs, finalJobs })
      : undefined
  if (fitsMesh && !jobserver) jobs = jobCountFor(await mesh.cpus(new LocalCache(context, settings)))
  const counted = withJobCount(command, context.env, jobs, {
    skipsCargo: given === undefined && (hasOtherRustWrapper(context.env) || hasCargoJobs(context)),
    jobserver: jobserver?.option ?? '',
  })
  const cpuTicks = (): number => liveStatOf(pid)?.cpuTicks ?? 0
  const startTicks = cpuTicks()
  const startUsage = process.cpuUsage()
  const { code, problem } = await runCommand(
    {
      words: counted.words,
      cwd,
      env: { ...counted.env, ...launchers.env, ...env },
      open: jobserver?.open,
      hasTerminal: stdout.isTty || stderr.isTty,
    },
    context.spawn,
  )
  if (log.hasBegun) {
    const commandMs = clock.nowMs() - startMs
    const { user, system } = process.cpuUsage(startUsage)
    const cpuMs = (1000 * (cpuTicks() - startTicks)) / TICKS_PER_SECOND + (user + system) / 1000
    const localCpus = Math.min(availableParallelism(), ...cpuQuotas().map(({ cpus }) => cpus))
    log.add({ commandMs, atWallMs: clock.wallMs() })
    log.add({
      capacity: {
        jobs: jobserver ? jobs : effectiveJobCount(counted.words, counted.env),
        meshCpus: mesh?.status?.cpus.total || undefined,
        // Without the resident process, the command's CPU time includes optional local compiles.
        localLoad: context.gone && Math.max(0, cpuMs) / (Math.max(1, commandMs) * localCpus),
      },
    })
  }
  if (problem !== undefined) await stderr.write(`mesh: ${problem}\n`)
  // Configuring with cmake compiles only probes, and a build that bypasses mesh has an obstacle.
  const mayBypass = obstacle === undefined && !directory.usesCmake
  if (mayBypass && !log.hasBegun && cpuTicks() - startTicks > BUSY_TICKS)
    await stderr.write(
      'mesh: no compile of this command reached mesh; a compiler with a path needs the prefix mesh cc\n',
    )
  return { code, jobs }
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
  while (log.residentRequest() === 'open' && !log.isMeshDown && clock.nowMs() < untilMs)
    await sleep(clock, POLL_MS)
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
