/** Detects working container engines, for display only. Builds do not use them. */
import { homedir } from 'node:os'
import { hasCode } from '../../base/errors.ts'
import { findTool } from '../../io/fs/tool-path.ts'
import type { FeatureProbeResult } from './machine-property.ts'
import { tryProgram } from './try-program.ts'

export interface ContainerEngine extends FeatureProbeResult {
  readonly name: string
  /** The version that the engine reports; empty if it does not respond. */
  readonly version: string
}

/** Timeout after which an engine counts as not working. */
const ANSWER_MS_MAX = 3_000
const VERSION_CHARS_MAX = 64

/** The version command of each engine. If the engine has a daemon, the command needs a response from it. */
const QUESTIONS: readonly (readonly [name: string, args: readonly string[]])[] = [
  ['docker', ['version', '--format', '{{.Server.Version}}']],
  ['podman', ['info', '--format', '{{.Version.Version}}']],
  ['nerdctl', ['version', '--format', '{{.Server.Version}}']],
  ['systemd-nspawn', ['--version']],
  ['lxc-info', ['--version']],
  ['apptainer', ['--version']],
]

/** Probes the installed engines, and returns them in a fixed order. */
export async function probeContainerEngines(
  searchPath?: string,
): Promise<readonly ContainerEngine[]> {
  const found = await Promise.all(
    QUESTIONS.map(async ([name, args]): Promise<ContainerEngine[]> => {
      const program = findTool(name, searchPath)
      if (program === undefined) return []
      const env = homeOf()
      const tried = await tryProgram(program, args, { limitMs: ANSWER_MS_MAX, env })
      const version = /\d[\w.+~-]*/.exec(tried.stdout)?.[0].slice(0, VERSION_CHARS_MAX) ?? ''
      return tried.code === 0 && version !== ''
        ? [{ name, version, ok: true, why: program }]
        : [{ name, version: '', ok: false, why: tried.why || 'it printed no version' }]
    }),
  )
  return found.flat()
}

/** Returns HOME, where the engines' clients find their configuration. A user without a passwd entry has none. */
function homeOf(): Record<string, string> {
  try {
    return { HOME: homedir() }
  } catch (error) {
    if (!hasCode(error, 'ERR_SYSTEM_ERROR')) throw error
    return {}
  }
}
