/** Runs the commands of systemd for this user's service, or as root for that of the system. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'

export type Command = readonly [program: string, ...args: string[]]
type Env = Readonly<Record<string, string | undefined>>

export const systemctl = (isRoot: boolean, ...args: readonly string[]): Command => [
  'systemctl',
  ...(isRoot ? [] : ['--user']),
  ...args,
]

/** Returns the command's output. It has no timeout by default, since stopping the service waits for the node to drain. */
export async function runCommand(
  [program, ...args]: Command,
  env: Env,
  timeout = 0,
): Promise<string> {
  return (await promisify(execFile)(program, args, { env, timeout })).stdout
}
