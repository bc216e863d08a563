/** Adds the program of a `mesh run` command to the job's requirements, so that it runs on a worker that has it. */
import { basename, dirname } from 'node:path'
import * as z from 'zod'
import { BUILD_PATH } from '../../wire/jobs/action.ts'
import { NodeView } from '../../wire/api/api.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { ToolName } from '../../wire/core/names.ts'
import { programNameOf } from '../../wire/jobs/tool-search.ts'
import type { Client } from '../../client/api/client.ts'
import { CARRIED_PATH } from './run-script.ts'

const LOCAL_BIN = '/usr/local/bin'
const DEFAULT_DIRECTORIES = BUILD_PATH.split(':')

/**
 * `found` is where the user's own shell finds the program. A directory below /usr comes first in the command's PATH, as it
 * does for the user; /usr/local/bin comes last otherwise. A program among the inputs, or in an image, requires nothing.
 */
export function withProgram(
  derivation: Derivation,
  program: string,
  found: string | undefined,
): Derivation {
  const name = basename(program)
  const isRelative = program.includes('/') && !program.startsWith('/')
  if (derivation.image !== undefined || isRelative || !ToolName.safeParse(name).success)
    return derivation
  const { env } = derivation
  const path = env['PATH'] ?? defaultPath(program.startsWith('/') ? undefined : found)
  // The derivation's PATH says where workers look for the program. The script gives the command the other one.
  const searched = program.startsWith('/')
    ? { PATH: dirname(program), [CARRIED_PATH]: path }
    : { PATH: path }
  return { ...derivation, tools: [name], env: { ...env, ...searched } }
}

function defaultPath(found: string | undefined): string {
  const directory = dirname(found ?? '/')
  const isOwn = directory.startsWith('/usr/') && !DEFAULT_DIRECTORIES.includes(directory)
  return [...new Set([...(isOwn ? [directory] : []), ...DEFAULT_DIRECTORIES, LOCAL_BIN])].join(':')
}

/** Whether some worker for the derivation's system has reported that it lacks the program. */
export async function isProgramMissing(client: Client, derivation: Derivation): Promise<boolean> {
  const nodes = await client.json(z.array(NodeView), '/api/nodes')
  const reports = nodes
    .flatMap(({ environments }) => environments)
    .filter(({ system, isolation }) => system === derivation.system && isolation !== 'image')
    .flatMap(({ tools }) => Object.entries(tools))
    .filter(([tool]) => derivation.tools.includes(programNameOf(tool)))
  return reports.some(([, digest]) => digest === null)
}
