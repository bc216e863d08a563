/** `mesh jobs` and `mesh requests`: filtered lists, job details, and aliases of the operator actions. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { JobState, JobView, LIST_ROWS_MAX, RequestView } from '../../wire/api/api.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { applyListFilters, filterQuery, nodeFilterOf } from '../../client/options/list-filters.ts'
import { checkNameExists } from '../../client/api/not-found.ts'
import {
  jobLines,
  jobDetailLines,
  jobStateWord,
  requestLines,
  requestStateWord,
  viewOptions,
} from '../views/query-views.ts'
import { resolveJob } from '../../client/api/resolve-job.ts'
import { diff } from './diff.ts'
import { boost, cancel, hold, release, retry } from './operator-actions.ts'

const JOB_STATES = [...JobState.options, 'held', 'cached']
const REQUEST_STATES = [...RequestView.shape.state.options, 'held']

/** Subcommands of `mesh jobs` that are aliases: `mesh jobs VERB JOB` runs `mesh VERB JOB`. */
const VERBS: Readonly<Record<string, (context: Context, args: Arguments) => Promise<number>>> = {
  show,
  boost,
  cancel,
  diff,
  hold,
  release,
  retry,
}

export async function jobs(context: Context, args: Arguments): Promise<number> {
  const [first, ...rest] = args.operands
  const verb = first !== undefined && Object.hasOwn(VERBS, first) ? VERBS[first] : undefined
  if (verb !== undefined && rest.length > 0) return await verb(context, args.withOperands(rest))
  // Treat a lone job id or REQUEST/NAME as `show`, since users copy these from other commands' output.
  if (rest.length === 0 && /^[ja]-|\//.test(first ?? '')) return await show(context, args)
  if (rest.length > 0)
    throw new MeshError('MESH0002', `mesh jobs: ${JSON.stringify(first)} is not one of its verbs`, {
      hints: [`there are: ${Object.keys(VERBS).join(', ')}`],
    })
  const asked = first === undefined ? args : args.withValue('request', first)
  if (args.flag('requests')) return await requests(context, asked)
  using client = await openClient(context, args)
  const query = filterQuery(asked, JOB_STATES)
  const rows = await client.call('GET /api/jobs', z.array(JobView), { query, isShown: true })
  const answer = applyListFilters(asked, JOB_STATES, { rows, wordOf: jobStateWord })
  if (args.flag('json')) await printJson(context.stdout, answer)
  else if (args.flag('quiet'))
    await printLines(
      context.stdout,
      answer.map(({ id }) => id),
    )
  else await printLines(context.stdout, jobLines(answer, viewOptions(context)))
  if (rows.length === LIST_ROWS_MAX && args.text('limit') === undefined)
    await printLines(context.stderr, [
      `mesh: the list stops at ${LIST_ROWS_MAX} jobs; narrow it with --state, --name or --node`,
    ])
  return 0
}

export async function requests(context: Context, args: Arguments): Promise<number> {
  const prefix = args.operands[0] ?? args.text('request')
  for (const [name, value] of [
    ['node', nodeFilterOf(args)],
    ['name', args.text('name')],
  ] as const)
    if (value !== undefined)
      throw new MeshError('MESH0002', `--${name} is a filter of jobs: a request has many of them`)
  using client = await openClient(context, args)
  // The prefix filter runs on the client, so the limit must be applied after it.
  const query = filterQuery(prefix === undefined ? args : args.without('limit'), REQUEST_STATES)
  const all = await client.call('GET /api/requests', z.array(RequestView), { query, isShown: true })
  const rows = all.filter(
    ({ id, name }) =>
      prefix === undefined ||
      id.startsWith(prefix) ||
      id.startsWith(`r-${prefix}`) ||
      name === prefix,
  )
  // The state filter may hide all matches, so check with the coordinator whether the name exists.
  if (prefix !== undefined && rows.length === 0)
    await checkNameExists(client.call('GET /api/requests/{id}', RequestView, { id: prefix }))
  const answer = applyListFilters(args, REQUEST_STATES, { rows, wordOf: requestStateWord })
  if (args.flag('json')) await printJson(context.stdout, answer)
  else if (args.flag('quiet'))
    await printLines(
      context.stdout,
      answer.map(({ id }) => id),
    )
  else await printLines(context.stdout, requestLines(answer, viewOptions(context)))
  return 0
}

async function show(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const job = await resolveJob(client, args.operand(0))
  if (args.flag('json')) await printJson(context.stdout, job)
  else await printLines(context.stdout, jobDetailLines(job, viewOptions(context)))
  return 0
}
