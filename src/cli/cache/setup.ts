/** `mesh cache setup`: only the settings go to stdout, so that a shell can evaluate them or append them to a file. */
import { MeshError } from '../../base/errors.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { cacheNameOf } from './cache-queries.ts'
import { findCacheServerUrl } from './find-origin.ts'
import { goSettings, CACHE_CLIENT_TOOLS, TOKEN_VARIABLE, TOOL_SETTINGS } from './tool-settings.ts'

export async function setup(context: Context, args: Arguments): Promise<number> {
  const tool = CACHE_CLIENT_TOOLS.find((known) => known === args.operand(0))
  if (tool === undefined)
    throw new MeshError(
      'MESH0002',
      `mesh cache setup ${args.operand(0)}: expected one of ${CACHE_CLIENT_TOOLS.join(', ')}`,
    )
  const name = cacheNameOf(args.operand(1))
  const mayWrite = args.flag('write')
  const origin = await findCacheServerUrl(context, args, { tool, name })
  const settings =
    origin === undefined
      ? goSettings(name, origin)
      : TOOL_SETTINGS[tool]({ name, origin, mayWrite })
  if (args.flag('json')) {
    await printJson(context.stdout, { v: 1, tool, cache: name, url: origin ?? null, ...settings })
    return 0
  }
  await printLines(context.stdout, settings.lines)
  const place =
    settings.file === null
      ? 'run these lines in the shell of the build, or give this command to eval "$(…)"'
      : `add these lines to ${settings.file}`
  const token = `${TOKEN_VARIABLE} is not set. Set it first: export ${TOKEN_VARIABLE}=$(mesh token pass --cache ${name}${mayWrite ? ' --write' : ''})`
  const notes = [
    // Print instructions only on a terminal, not to a script that evaluates the settings.
    ...(context.stdout.isTty ? [place, ...settings.notes] : []),
    ...(origin === undefined || context.env[TOKEN_VARIABLE] ? [] : [token]),
  ]
  await printLines(
    context.stderr,
    notes.map((text) => `note: ${text}`),
  )
  return 0
}
