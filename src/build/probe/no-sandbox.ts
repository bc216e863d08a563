/** Explains why a machine has no sandbox, and how its operator can fix that. */
import { readFileSync } from 'node:fs'
import { FORBIDDEN_METHOD_REASON, type SandboxChoice } from '../executor/executor-protocol.ts'

/** Sysctls that restrict namespaces to root, as on Ubuntu 24.04 and later: name, blocking value, working value. */
const SETTINGS = [
  ['kernel.apparmor_restrict_unprivileged_userns', '1', '0'],
  ['kernel.unprivileged_userns_clone', '0', '1'],
  ['user.max_user_namespaces', '0', '10000'],
] as const

/** Returns a one-line notice, or undefined if a sandbox works or is disabled on purpose. */
export function noSandboxNotice(
  { method, reasons }: Pick<SandboxChoice, 'method' | 'reasons'>,
  { isRoot = process.geteuid?.() === 0, read = readSetting } = {},
): string | undefined {
  const [tried] = reasons.filter((reason) => !reason.endsWith(FORBIDDEN_METHOD_REASON))
  if (method !== 'none' || tried === undefined) return undefined
  const setting = isRoot ? undefined : SETTINGS.find(([name, closed]) => read(name) === closed)
  const why =
    setting === undefined
      ? `${tried}; mesh-node guess-env shows what works`
      : `${setting[0]} is ${setting[1]}, so that only root can make them: run the node as root, or sudo sysctl -w ${setting[0]}=${setting[2]} and start it again`
  return `builds have no sandbox here, and most builds require one: ${why}`
}

function readSetting(name: string): string | undefined {
  try {
    return readFileSync(`/proc/sys/${name.replaceAll('.', '/')}`, 'utf8').trim()
  } catch {
    return undefined // this kernel has no such sysctl
  }
}
