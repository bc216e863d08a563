/**
 * `mesh jobserver`: runs a local build under the same job control as builds in the mesh.
 *
 * A local daemon counts the build's CPUs as used, and adjusts the job count as load changes. Without a daemon the job
 * count is fixed.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { availableParallelism, tmpdir } from 'node:os'
import { join } from 'node:path'
import { MeshError, messageOf } from '../../base/errors.ts'
import { writeJobsFile, JOBS_FILE_NAME } from '../../jobserver/jobs-file.ts'
import { FIFO_NAME, Jobserver } from '../../jobserver/jobserver.ts'
import { withoutJobserver } from '../../jobserver/make-style.ts'
import { TokenPool } from '../../jobserver/token-pool.ts'
import { LOCAL_CPUS_MAX } from '../../wire/machines/local-build.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { findSocket } from '../../client/remote/find-socket.ts'
import { DESCRIPTORS, makeFifo, probeMake } from '../jobserver/make-support.ts'
import { runCommand } from '../jobserver/command-process.ts'
import { watchCpuShare } from '../jobserver/local-share.ts'
import { paint } from '../../client/text/style.ts'

export async function jobserver(context: Context, args: Arguments): Promise<number> {
  const most = args.parsed('jobs', parseCount, 'a number of jobs') ?? availableParallelism()
  const least = args.parsed('min', parseCount, 'a number of jobs') ?? 1
  if (least > most)
    throw new MeshError('MESH0002', `--min ${least}: more than the ${most} jobs of -j`)
  const notice = (text: string): void => {
    if (context.stderr.isTty)
      void context.stderr.write(`${paint(context.stderr.style, 'dim', `mesh: ${text}`)}\n`)
  }
  const over = new AbortController()
  const directory = await mkdtemp(join(tmpdir(), 'mesh-jobs-'))
  let server: Jobserver | undefined
  let jobs = most
  const tell = (share: number): void => {
    const next = Math.min(most, Math.max(least, share))
    if (next === jobs) return
    jobs = next
    notice(`${jobs} ${jobs === 1 ? 'job' : 'jobs'} from now on`)
    server?.setJobs(jobs)
    writeJobsFile(directory, jobs)
  }
  const pool = new TokenPool(context.clock, (error) => notice(messageOf(error)))
  try {
    const share = await shareOf(context, args, {
      cpus: most,
      onShare: tell,
      notice,
      signal: over.signal,
    })
    if (share !== undefined) tell(share)
    writeJobsFile(directory, jobs)
    server = await Jobserver.open(
      { clock: context.clock, random: context.random, pool, makeFifo },
      { id: 'local', directory, jobs },
    )
    // The daemon may have changed the job count in the meantime.
    server.setJobs(jobs)
    const style = await probeMake(context)
    const seen = { directory, descriptors: DESCRIPTORS }
    const { code, problem } = await runCommand({
      words: args.operands,
      env: environment(context, server.variables(style, seen), { jobs, directory }),
      cwd: context.cwd,
      open:
        style === 'descriptors' ? { path: join(directory, FIFO_NAME), at: DESCRIPTORS } : undefined,
      hasTerminal: context.stderr.isTty || context.stdout.isTty,
    })
    if (problem !== undefined) await printLines(context.stderr, [`mesh: ${problem}`])
    if (args.flag('json')) await printJson(context.stdout, { v: 1, exitCode: code, jobs })
    return code
  } finally {
    over.abort()
    await server?.[Symbol.asyncDispose]()
    await pool[Symbol.asyncDispose]()
    await rm(directory, { recursive: true, force: true })
  }
}

/** Returns the CPU share granted by the daemon. Without a daemon, returns undefined, or throws if one was specified. */
async function shareOf(
  context: Context,
  args: Arguments,
  follow: {
    readonly cpus: number
    readonly onShare: (cpus: number) => void
    readonly notice: (text: string) => void
    readonly signal: AbortSignal
  },
): Promise<number | undefined> {
  if (args.flag('no-daemon')) return undefined
  const locate = (): Promise<string> => findSocket(context, args)
  try {
    return await watchCpuShare(
      context,
      { cpus: follow.cpus, pid: process.pid },
      {
        locate,
        onShare: follow.onShare,
        onLost: (why) => follow.notice(`the daemon is gone (${why}): the number of jobs stays`),
        signal: follow.signal,
      },
    )
  } catch (error) {
    const isNamed = args.text('socket') !== undefined || args.text('data') !== undefined
    if (!isNamed && error instanceof MeshError && error.code === 'MESH0101') return undefined
    throw error
  }
}

/** Builds the command's environment, removing the variables of any enclosing jobserver. */
function environment(
  { env }: Context,
  variables: Readonly<Record<string, string>>,
  { jobs, directory }: { readonly jobs: number; readonly directory: string },
): Record<string, string | undefined> {
  const { MFLAGS: _flags, MAKELEVEL: _level, CARGO_MAKEFLAGS: _cargo, ...rest } = env
  const own = withoutJobserver(env['MAKEFLAGS'] ?? '')
  const ours = variables['MAKEFLAGS']
  // Put the jobserver flags first, because the user's MAKEFLAGS may contain `--`, which ends the options.
  const flags = [ours, own].filter((text) => text !== undefined && text !== '').join(' ')
  return {
    ...rest,
    ...variables,
    MAKEFLAGS: flags === '' ? undefined : flags,
    MESH_JOBS: String(jobs),
    MESH_JOBS_FILE: join(directory, JOBS_FILE_NAME),
    NIX_BUILD_CORES: String(jobs),
  }
}

function parseCount(text: string): number | undefined {
  const count = /^\d{1,4}$/.test(text) ? Number(text) : 0
  return count >= 1 && count <= LOCAL_CPUS_MAX ? count : undefined
}
