/** `mesh nodes revoke NAME`: revokes the membership of a machine or user, and can invalidate its results. */
import { RevokeResponse, type RevokeRequest } from '../../wire/api/members.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { revokedLines } from '../views/member-views.ts'
import { parseTimeOption } from '../../client/options/moment.ts'
import { askLonePins, mayHavePins, strandedPinLines } from './lone-pins.ts'

export async function revoke(context: Context, args: Arguments, name: string): Promise<number> {
  const nowWallMs = context.clock.wallMs()
  const sinceWallMs =
    args.text('since') === 'ever' ? 0 : parseTimeOption(args, 'since', { nowWallMs, side: 'past' })
  const order: RevokeRequest = {
    reason: args.text('reason') ?? '',
    // Without `--since`, earlier results stay valid.
    sinceWallMs: sinceWallMs ?? nowWallMs,
    rebuild: args.flag('rebuild'),
    ...(args.flag('dependents') && { dependents: true }),
  }
  using client = await openClient(context, args)
  // A machine that may have been tampered with gets no notice.
  const pins = sinceWallMs === undefined ? await askLonePins(context, client, name) : undefined
  const revoked = await client.call('POST /api/members/{id}/revoke', RevokeResponse, {
    id: name,
    body: order,
    isLong: true,
  })
  if (args.flag('json')) await printJson(context.stdout, revoked)
  else
    await printLines(
      context.stdout,
      revokedLines(revoked, { sinceWallMs, isRebuilt: order.rebuild }),
    )
  if (pins !== undefined || revoked.member.roles.some(mayHavePins))
    await printLines(context.stderr, strandedPinLines(revoked.member.name, pins))
  return 0
}
