/**
 * The executor process: spawns, limits and kills builds for its daemon, and kills them all when the pipe to the daemon
 * closes.
 *
 * A process of its own because spawning from one of 150 MiB takes twice as long, and because it outlives
 * a daemon that is killed just long enough to leave nothing running. It imports as little as it can.
 */
import { systemClock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { keepAlive } from '../../base/keep-alive.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { openBuildRuntime, type BuildRuntime } from './build-runtime.ts'
import {
  decodeExecutorCommand,
  encodeLine,
  ExecutorOptions,
  LineDecoder,
  whyCannotIsolate,
  type BuildOutcome,
  type ExecutorReport,
} from './executor-protocol.ts'
import { RunningBuild } from '../running/running-build.ts'

/** Minimum interval between reports of one build's log growth. */
const LOG_REPORT_MS = 20

// Files made here are read by builds, which may run as another user; plain builds also inherit this umask.
process.umask(0o022)
const clock = systemClock()
const options = parseWith(ExecutorOptions, JSON.parse(process.argv[2] ?? ''), 'options')
{
  using _ = keepAlive()
  await using runtime = await openBuildRuntime(clock, {
    ...options,
    onError: (error) => process.stderr.write(`executor: ${messageOf(error)}\n`),
  })
  tell({ type: 'ready', sandbox: runtime.deps.sandbox, controls: runtime.cgroupSupport })
  await serve(runtime.deps)
}

/** Handles commands until the daemon closes stdin, then kills all builds and waits for them. */
async function serve(deps: BuildRuntime['deps']): Promise<void> {
  const builds = new Map<string, RunningBuild>()
  const lines = new LineDecoder()
  process.stdout.on('error', () => {
    // The daemon is gone. EOF on stdin follows, which kills the builds.
  })
  process.stdin.setEncoding('utf8')
  try {
    for await (const piece of process.stdin) {
      for (const line of lines.push(String(piece))) handle(deps, builds, line)
    }
  } catch (error) {
    process.stderr.write(`executor: ${messageOf(error)}\n`)
    process.exitCode = 70
  }
  for (const build of builds.values()) build.cancel()
  await Promise.all([...builds.values()].map((build) => build.outcome))
}

function handle(deps: BuildRuntime['deps'], builds: Map<string, RunningBuild>, line: string): void {
  const order = decodeExecutorCommand(line)
  switch (order.type) {
    case 'cancel':
      builds.get(order.attempt)?.cancel()
      return
    case 'limits':
      builds.get(order.attempt)?.setLimits(order.limits)
      return
    case 'jobs':
      builds.get(order.attempt)?.setJobs(order.jobs, order.isHard)
      return
    case 'freeze':
      builds.get(order.attempt)?.freeze(order.isFrozen)
      return
    case 'capacity':
      deps.throttle.setCapacity(order)
      return
    case 'start': {
      const { attempt } = order.spec
      const refusal = whyCannotIsolate(order.spec, deps.sandbox)
      if (refusal !== undefined) {
        tellEnd(attempt, {
          end: { kind: 'infrastructure', message: refusal },
          usage: { wallMs: 0, cpuMs: 0, maxRssBytes: 0 },
          logBytes: 0,
        })
        return
      }
      const build = new RunningBuild(deps, order.spec, growthReporter(attempt))
      build.onLoad((load) =>
        tell({ type: 'load', attempt, load, canPause: deps.throttle.canPause }),
      )
      builds.set(attempt, build)
      void finish(builds, attempt, build)
    }
  }
}

async function finish(
  builds: Map<string, RunningBuild>,
  attempt: string,
  build: RunningBuild,
): Promise<void> {
  const outcome = await build.outcome
  builds.delete(attempt)
  tellEnd(attempt, outcome)
}

function growthReporter(attempt: string): (sizeBytes: number) => void {
  let latest = 0
  let isWaiting = false
  return (sizeBytes) => {
    latest = sizeBytes
    if (isWaiting) return
    isWaiting = true
    clock.setTimer(LOG_REPORT_MS, () => {
      isWaiting = false
      tell({ type: 'log', attempt, sizeBytes: latest })
    })
  }
}

function tellEnd(attempt: string, outcome: BuildOutcome): void {
  tell({ type: 'end', attempt, outcome })
}

function tell(report: ExecutorReport): void {
  process.stdout.write(encodeLine(report))
}
