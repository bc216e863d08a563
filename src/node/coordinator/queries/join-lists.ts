/** Merges lists of requests or jobs from two coordinators. */
import * as z from 'zod'
import type { ApiAnswer } from '../../../wire/work/work-messages.ts'
import { urlOfPath } from '../calls/api-path.ts'
import { limitOf } from './lists.ts'

/** Jobs have no time of their own. */
const Items = z.array(z.looseObject({ submittedAt: z.string().optional() }))

/** Two answers to a question for a list, as one: the newest first, and no more than the question asks for. */
export function joinLists(path: string, a: ApiAnswer, b: ApiAnswer): ApiAnswer {
  if (b.status !== 200) return a
  const items = [a, b].flatMap(({ body }) => Items.parse(JSON.parse(body)))
  const timeOf = ({ submittedAt = '' }: z.infer<typeof Items>[number]): number =>
    Date.parse(submittedAt) || 0
  const listed = items
    .toSorted((one, other) => timeOf(other) - timeOf(one))
    .slice(0, limitOf(urlOfPath(path).searchParams))
  return { ...a, body: JSON.stringify(listed) }
}
