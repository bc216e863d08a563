/** Merges lists of requests or jobs from two coordinators. */
import * as z from 'zod'
import type { ApiResponse } from '../../../wire/work/work-messages.ts'
import { urlOfPath } from '../calls/api-path.ts'
import { parseRowLimit } from './lists.ts'

/** List items. Only requests have a submission time. */
const Items = z.array(z.looseObject({ id: z.string(), submittedAt: z.string().optional() }))

/** Merges two list responses, newest first, up to the query's limit. If both have a build, `b` wins. */
export function mergeListResponses(path: string, a: ApiResponse, b: ApiResponse): ApiResponse {
  if (b.status !== 200) return a
  const items = [a, b].flatMap(({ body }) => Items.parse(JSON.parse(body)))
  const timeOf = ({ submittedAt = '' }: z.infer<typeof Items>[number]): number =>
    Date.parse(submittedAt) || 0
  const listed = [...new Map(items.map((item) => [item.id, item])).values()]
    .toSorted((one, other) => timeOf(other) - timeOf(one))
    .slice(0, parseRowLimit(urlOfPath(path).searchParams))
  return { ...a, body: JSON.stringify(listed) }
}
