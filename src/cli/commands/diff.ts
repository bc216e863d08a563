/** `mesh diff` and `mesh jobs diff`: show the differences between repeated builds of one job. */
import { EXIT } from '../../base/errors.ts'
import { JobDiff } from '../../wire/jobs/comparisons.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import {
  compareBuildPair,
  differingPair,
  type BuildPair,
} from '../../client/outputs/compare-builds.ts'
import type { Comparison, Difference } from '../../client/outputs/compare-outputs.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import {
  identicalBuildsLines,
  differingBuildsLines,
  failedComparisonLines,
} from '../views/diff-view.ts'
import { resolveJob } from '../../client/api/resolve-job.ts'
import { entryCid } from '../../client/api/entry-cid.ts'

export async function diff(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const answer = await fetchDiff(client, args.operand(0))
  const isJson = args.flag('json')
  if (answer.agree) {
    if (isJson) await printJson(context.stdout, diffJson(answer, undefined))
    else await printLines(context.stdout, identicalBuildsLines(answer))
    return EXIT.ok
  }
  const pair = differingPair(answer)
  if (pair === undefined) {
    if (isJson) await printJson(context.stdout, diffJson(answer, undefined))
    else await printLines(context.stdout, failedComparisonLines(answer))
    return EXIT.notReproducible
  }
  const comparison = await compareBuildPair(client, pair)
  if (isJson) await printJson(context.stdout, diffJson(answer, { ...pair, comparison }))
  else
    await printLines(
      context.stdout,
      differingBuildsLines(
        answer,
        { first: pair.first.node, second: pair.second.node },
        comparison,
      ),
    )
  return EXIT.notReproducible
}

/** Fetches a job's comparison. A job that the coordinator has forgotten can be found only by its id. */
async function fetchDiff(client: Client, text: string): Promise<JobDiff> {
  const id = text.startsWith('j-') ? text : (await resolveJob(client, text)).id
  return await client.call('GET /api/jobs/{id}/diff', JobDiff, { id })
}

/** Returns the output of `mesh diff --json`, which is a public interface. */
function diffJson(
  { job, name, request, found, agree, votes }: JobDiff,
  compared: (BuildPair & { readonly comparison: Comparison }) | undefined,
): Record<string, unknown> {
  return {
    v: 1,
    job,
    name,
    request,
    found,
    agree,
    votes: votes.map(({ node, attempt, n, error }) => ({ node, attempt, n, error })),
    compared: compared === undefined ? null : [compared.first.node, compared.second.node],
    count: compared?.comparison.count ?? 0,
    differences: (compared?.comparison.differences ?? []).map(differenceJson),
  }
}

function differenceJson({ output, path, what, first, second, bytes }: Difference): object {
  const described = (entry: Entry | undefined): object | null =>
    entry === undefined
      ? null
      : entry.kind === 'symlink'
        ? entry
        : { cid: entryCid(entry), ...entry }
  return {
    output,
    path,
    what,
    first: described(first),
    second: described(second),
    ...(bytes === undefined ? {} : { bytes }),
  }
}
