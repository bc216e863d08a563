/** Runs the command of `mesh with`, with the launchers and a job count. */
import { readFileSync } from 'node:fs'
import { basename, join, resolve } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { inspectBuildDirectory } from '../../compile/build/build-directory.ts'
import type { BuildLog } from '../../compile/build/build-log.ts'
import { cpuShareOf } from '../../compile/build/idle-cpus.ts'
import type { BuildCapacity } from '../../compile/build/timeline.ts'
import {
  effectiveJobCount,
  findSerialTool,
  jobCountFor,
  JOBS_ENV,
  testJobsOf,
  withJobCount,
} from '../../compile/build/job-count.ts'
import type { MeshContact } from '../../compile/build/mesh-contact.ts'
import { installLaunchers, makeLauncherOf, writeTidyLauncher } from '../../compile/cc/launchers.ts'
import { ADJUSTED_ENV, isBuildTool } from '../../compile/cc/nested-tools.ts'
import { isScons, withCmakeHooks } from '../../compile/cc/tool-hooks.ts'
import { TOOLS_MARKER } from '../../compile/local/launcher-path.ts'
import type { CompileSettings } from '../../compile/local/settings.ts'
import type { Execute } from '../../compile/testing/harness/harness.ts'
import {
  openTestSession,
  type TestOptions,
  type TestSession,
} from '../../compile/testing/session.ts'
import { bypassAdviceOf, TidyBypassWatch } from '../../compile/tidy/bypass.ts'
import { MAKE } from '../../compile/tools/bare-jobs.ts'
import { canTakeJobserver } from '../../compile/tools/make-command.ts'
import { cargoChoicesOf } from '../../compile/tools/own-settings.ts'
import { ScriptTools, serialAdviceOf } from '../../compile/build/serial-tools.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { liveStatOf, TICKS_PER_SECOND } from '../../proc/process-stat.ts'
import { runCommand, type SpawningContext } from './command-process.ts'
import { openGrowingJobserver } from './growing-jobserver.ts'

/** A command with less CPU time probably had nothing to compile. */
const BUSY_MS = 2_000

interface BuildOptions {
  readonly settings: CompileSettings
  /** `asked` settles when the mesh has answered this build's first call. */
  readonly mesh: { readonly contact: MeshContact; readonly asked: Promise<unknown> } | undefined
  readonly log: BuildLog
  /** The value of `--jobs`. */
  readonly given: number | undefined
  /** Set by `--tests`. */
  readonly tests: Pick<TestOptions, 'localPattern' | 'variables'> | undefined
  readonly env: Context['env']
  /** `mesh` with the options that choose its node, for a line that the user may type. */
  readonly spelling: string
}

export async function runBuild(
  context: SpawningContext,
  command: readonly string[],
  { settings, mesh, log, given, tests, env, spelling }: BuildOptions,
): Promise<{ readonly code: number; readonly jobs: number; readonly gotInterrupt: boolean }> {
  const { stdout, stderr, cwd } = context
  const isMake = MAKE.test(basename(command[0] ?? ''))
  const measure = startMeasuring(context)
  const directory = inspectBuildDirectory(command, cwd, context.env)
  const cargo = cargoChoicesOf(context, command)
  const launchers = installLaunchers(context, settings, { ...directory, words: command, cargo })
  const launched = { ...context.env, ...launchers.env, ...env }
  const obstacle =
    launchers.problem ?? directory.obstacle ?? obstacleOfScons(context, command, launchers.env)
  if (obstacle !== undefined)
    await stderr.write(`mesh: the build runs on this machine: ${obstacle}\n`)
  let jobs = given ?? jobCountFor(0)
  const fitsMesh = given === undefined && obstacle === undefined && mesh !== undefined
  const finalJobs = (): number | undefined =>
    mesh?.contact.status && log.hasBegun ? (jobs = jobCountFor(mesh.contact.cpus)) : undefined
  using jobserver =
    fitsMesh && isMake && canTakeJobserver(command.slice(1), context.env)
      ? await openGrowingJobserver(context, command[0] ?? '', { jobs, finalJobs })
      : undefined
  if (fitsMesh && !jobserver) jobs = jobCountFor(await mesh.contact.cpusAfter(mesh.asked))
  const nestedJobs = mesh && jobserver ? jobCountFor(mesh.contact.cpus) : jobs
  const testJobs = given ?? (jobs > jobCountFor(0) ? testJobsOf(jobs) : undefined)
  using session =
    tests &&
    (await openTests(context, command, {
      ...tests,
      settings,
      log,
      launched: launchers.env,
      jobs: testJobs,
      isGiven: given !== undefined,
    }))
  const hooked = session
    ? { words: command, env: {} }
    : withCmakeHooks(command, launched, directory)
  // `$(MAKE) -j` must reach a launcher, also below a make that has a path.
  const make = isMake ? makeLauncherOf(context, launchers.env, command[0] ?? '') : undefined
  const place = { ...directory, cwd }
  const counted = withJobCount(
    { words: hooked.words, env: { ...launched, ...hooked.env } },
    nestedJobs,
    {
      ...place,
      skipsCargo: given === undefined && (cargo.wrapper !== undefined || cargo.hasJobs),
      isGiven: given !== undefined,
      jobserver: jobserver && { option: jobserver.option, jobs },
    },
  )
  const serial = findSerialTool(counted, place)
  if (serial !== undefined && obstacle === undefined)
    await stderr.write(`mesh: ${serialAdviceOf(serial)}\n`)
  using scriptTools = new ScriptTools(settings.directory, context.pid)
  const hasToolLaunchers = launchers.env['PATH']?.includes(TOOLS_MARKER) === true
  using tidy = new TidyBypassWatch(context, command)
  let gotInterrupt = false
  const execute: Execute = async ({ words, env: changes }) => {
    const { code, problem } = await runCommand(
      {
        words,
        cwd,
        env: {
          ...counted.env,
          ...changes,
          ...scriptTools.env,
          [JOBS_ENV]: String(nestedJobs),
          [ADJUSTED_ENV]: hasToolLaunchers && isBuildTool(command[0] ?? '') ? '1' : undefined,
        },
        open: jobserver?.open,
        hasTerminal: stdout.isTty || stderr.isTty,
        onInterrupt: () => (gotInterrupt = true),
      },
      context.spawn,
    )
    if (problem !== undefined) await stderr.write(`mesh: ${problem}\n`)
    return code
  }
  const launchedWords = make === undefined ? counted.words : counted.words.with(0, make)
  const code = await (session?.run(execute) ?? execute({ words: launchedWords, env: {} }))
  const usedJobs = jobserver ? jobs : effectiveJobCount(counted.words, counted.env)

  const { commandMs, commandCpuMs, localLoad, others } = measure()
  // mesh itself starts clang-tidy by its path, if a check stays local.
  const path = tidy.path && log.hasBegun && log.stats().checks ? undefined : tidy.path
  const launcher = path && writeTidyLauncher(context, launchers.env, resolve(cwd, path))
  if (path && launcher) {
    const { cmakeDirectory } = directory
    const advice = bypassAdviceOf({ path, launcher, command, spelling, cmakeDirectory })
    await stderr.write(`mesh: ${advice}\n`)
  }
  if (log.hasBegun) {
    log.add({ commandMs, atWallMs: context.clock.wallMs() })
    const meshCpus = mesh?.contact.status?.cpus.total || undefined
    // Without the resident process, the command's CPU time includes mesh's own and that of local compiles.
    log.add({
      capacity: {
        jobs: usedJobs,
        meshCpus,
        others,
        ...(context.gone && { localLoad, commandCpuMs }),
      },
    })
    const ofScript = isBuildTool(basename(command[0] ?? '')) ? undefined : scriptTools.findSerial()
    if (ofScript !== undefined && serial === undefined)
      await stderr.write(`mesh: ${serialAdviceOf(ofScript)}\n`)
    if (directory.advice !== undefined) await stderr.write(`mesh: ${directory.advice}\n`)
  } else if (log.exists) log.remove()
  // Configuring with cmake compiles only probes, which need no launcher.
  else if (
    (obstacle ?? path ?? tests) === undefined &&
    !directory.usesCmake &&
    commandCpuMs > BUSY_MS
  )
    await stderr.write(
      'mesh: no compile of this command reached mesh; a compiler with a path needs the prefix mesh cc\n',
    )
  return { code, jobs, gotInterrupt }
}

/** Returns undefined, after a line that says why, if the harness must run unchanged. */
async function openTests(
  context: Context,
  command: readonly string[],
  options: TestOptions,
): Promise<TestSession | undefined> {
  const session = await openTestSession(context, command, options)
  if (typeof session !== 'string') return session
  await context.stderr.write(`mesh: the tests run on this machine: ${session}\n`)
  return undefined
}

/** scons ignores PATH, unless its project passes that on. */
function obstacleOfScons(
  { cwd }: Context,
  command: readonly string[],
  { SCONSFLAGS }: Context['env'],
): string | undefined {
  if (!isScons(command) || SCONSFLAGS !== undefined) return undefined
  const project = ifAccessible(() => readFileSync(join(cwd, 'SConstruct'), 'latin1')) ?? ''
  return /\benviron\b/.test(project)
    ? undefined
    : "scons does not find mesh; add to SConstruct: import os; env.PrependENVPath('PATH', os.environ['PATH'])"
}

function startMeasuring({
  clock,
  pid,
}: Context): () => Record<'commandMs' | 'commandCpuMs' | 'localLoad', number> &
  Pick<BuildCapacity, 'others'> {
  const cpuTicks = (): number => liveStatOf(pid)?.cpuTicks ?? 0
  const [startMs, startTicks, startUsage] = [clock.nowMs(), cpuTicks(), process.cpuUsage()]
  const share = cpuShareOf()
  const startUsedMs = share.usedMs()
  return () => {
    const commandMs = clock.nowMs() - startMs
    const commandCpuMs = Math.max(0, (1000 * (cpuTicks() - startTicks)) / TICKS_PER_SECOND)
    const { user, system } = process.cpuUsage(startUsage)
    const cpuMs = commandCpuMs + (user + system) / 1000
    const others = { cpus: share.cpus, cpuMs: Math.max(0, share.usedMs() - startUsedMs - cpuMs) }
    return {
      commandMs,
      commandCpuMs,
      others,
      localLoad: cpuMs / (Math.max(1, commandMs) * share.cpus),
    }
  }
}
