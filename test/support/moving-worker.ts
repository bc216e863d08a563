/** Options for a worker that moves each compile that it can, and sums of what such workers report. */
import type { DaemonOptions } from '../../scripts/cluster.ts'
import type { JobView } from '../../src/wire/api/api.ts'
import { POLICY_ENV, type POLICIES } from './lending-policies.ts'
import { INJECTED_PROGRAMS } from './programs.ts'

const NOBODY = 65534

/** A command prefix that gives `directory`/`name` to an ordinary user, who then runs the daemon. It needs root. */
export const asUser = (directory: string, name: string): string[] => [
  ...['sh', '-c'],
  // A login user has further groups, which a node without root cannot drop.
  `chmod 777 "$0"; chown -R ${NOBODY}:${NOBODY} "$0"/${name}
  HOME=$0 exec setpriv --reuid=${NOBODY} --regid=${NOBODY} --groups=24,100 "$@"`,
  directory,
]

/** `within` is the rest of the command prefix. */
export const movingWorker = (
  name: string,
  policy: keyof typeof POLICIES,
  within: readonly string[] = [],
): Required<Pick<DaemonOptions, 'name' | 'programs' | 'within'>> => ({
  name,
  programs: INJECTED_PROGRAMS,
  within: [...within, 'env', `${POLICY_ENV}=${policy}`],
})

export interface MovedWork {
  readonly movedCount: number
  /** The part of the jobs' CPU time that lenders have had. */
  readonly movedShare: number
  /** Numbers of compiles by their reason. */
  readonly stayed: Readonly<Record<string, number>>
  readonly details: readonly string[]
}

export function movedWorkOf(jobs: readonly JobView[]): MovedWork {
  const stayed: Record<string, number> = {}
  const details = new Set<string>()
  let [movedCount, movedMs, homeMs] = [0, 0, 0]
  for (const { measured, usage } of jobs.flatMap(({ attempts }) => attempts)) {
    const lending = measured?.lending
    homeMs += usage?.cpuMs ?? 0
    if (lending === undefined) continue
    movedMs += lending.movedCpuMs
    for (const lender of lending.lenders) movedCount += lender.movedCount
    for (const [reason, count] of Object.entries(lending.stayed))
      stayed[reason] = (stayed[reason] ?? 0) + count
    if (lending.detail !== undefined) details.add(lending.detail)
  }
  const movedShare = Math.round((100 * movedMs) / Math.max(1, movedMs + homeMs)) / 100
  return { movedCount, movedShare, stayed, details: [...details] }
}
