/** `mesh version`. */
import { packageVersion } from '../../io/package-version.ts'
import type { Arguments } from './command.ts'
import { printJson, type Context } from './context.ts'

export async function version(context: Context, args: Arguments): Promise<number> {
  const mesh = packageVersion()
  if (args.flag('json'))
    await printJson(context.stdout, { v: 1, mesh, node: process.versions.node })
  else await context.stdout.write(`mesh ${mesh} (Node ${process.versions.node})\n`)
  return 0
}
