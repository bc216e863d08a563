/** `--standalone`: runs any command against the user's private node, which lives as long as the command. */
import { MeshError } from '../../base/errors.ts'
import type { Arguments, CommandHandler } from '../../client/invocation/command.ts'
import type { Context, Output } from '../../client/invocation/context.ts'
import { nodeFlagOf } from '../../client/remote/select-transport.ts'
import { HeldPrivateNode } from '../../client/remote/private-node.ts'

/** These commands need a node that runs on after them, or that has a port. */
const NEED_DAEMON: ReadonlySet<string> = new Set(['retry', 'dashboard', 'token', 'login'])

export async function runStandalone(
  name: string,
  context: Context,
  args: Arguments,
  handler: CommandHandler,
): Promise<number> {
  const other = nodeFlagOf(args)?.name
  if (other !== undefined)
    throw new MeshError('MESH0002', `--standalone and --${other} each choose a node: give one`, {
      hints: ['a private node keeps its data below XDG_CACHE_HOME'],
    })
  const refused = NEED_DAEMON.has(name) ? `mesh ${name}` : args.flag('detach') && '--detach'
  if (refused !== false)
    throw new MeshError('MESH0002', `${refused} does not work with --standalone`, {
      hints: ['a private node has no port and stops with the command; start a daemon: mesh-node'],
    })
  await using privateNode = await HeldPrivateNode.open(context)
  const stderr: Output = {
    ...context.stderr,
    style: { ...context.stderr.style, isStandalone: true },
  }
  // A copy by spreading would read `stdin`, which is slow to open.
  const own: Context = Object.create(context, {
    privateNode: { value: privateNode },
    stderr: { value: stderr },
  })
  return await handler(own, args.withValue('socket', privateNode.socket))
}
