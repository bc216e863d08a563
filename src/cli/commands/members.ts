/** `mesh members` and `mesh whoami`: who belongs to the mesh, and what they may do. */
import * as z from 'zod'
import { MemberView, WhoAmI } from '../../wire/api/members.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { memberLines, whoAmILines } from '../views/member-views.ts'
import { viewOptions } from '../views/query-views.ts'

export async function members(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const all = await client.call('GET /api/members', z.array(MemberView), { isShown: true })
  if (args.flag('json')) await printJson(context.stdout, all)
  else await printLines(context.stdout, memberLines(all, viewOptions(context)))
  return 0
}

export async function whoami(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const answer = await client.call('GET /api/whoami', WhoAmI, { isShown: true })
  if (args.flag('json')) await printJson(context.stdout, answer)
  else await printLines(context.stdout, whoAmILines(answer))
  return 0
}
