/** Replaces a cache directory that cannot be used. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, lstatSync, mkdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { BoundedMap } from '../../base/bounded-map.ts'
import { deadline } from '../../base/clock.ts'
import type { Context } from '../../client/invocation/context.ts'
import type { CompileSettings } from './settings.ts'

const PROBE_MS = 3_000
/** A directory is probed again after this multiple of the time that its failed probe took. */
const RETRY_FACTOR = 20
const RETRY_MS_MIN = 1_000
const KNOWN_MAX = 64
const PROBE = 'umask 77; { [ -d "$0/builds" ] || mkdir -p "$0/builds"; } && true >>"$0/writable"'

interface Verdict {
  readonly problem: Promise<string | undefined>
  isOutdated?: () => boolean
}

const known = new BoundedMap<string, Verdict>(KNOWN_MAX)

/** Returns the settings to build with, and a warning if they have no local cache. */
export async function withUsableCache(
  context: Context,
  settings: CompileSettings,
): Promise<{ readonly settings: CompileSettings; readonly warning?: string }> {
  const { directory } = settings
  const { clock } = context
  const startMs = clock.nowMs()
  let verdict = known.get(directory)
  if (verdict === undefined || verdict.isOutdated?.() === true)
    known.setNewest(directory, (verdict = { problem: probe(context, directory) }))
  const problem = await verdict.problem
  if (problem === undefined) {
    verdict.isOutdated ??= () => !existsSync(join(directory, 'writable'))
    return { settings }
  }
  const untilMs = startMs + Math.max(RETRY_MS_MIN, RETRY_FACTOR * (clock.nowMs() - startMs))
  verdict.isOutdated ??= () => clock.nowMs() >= untilMs
  return {
    settings: { ...settings, directory: spareDirectory(context.env) ?? directory, bytesMax: 0 },
    warning: `building without the local cache: ${directory} ${problem}; name another directory with MESH_CC_CACHE`,
  }
}

/** Uses a child process, since a call into a hung file system would keep this process from exiting. */
async function probe({ clock, env }: Context, directory: string): Promise<string | undefined> {
  const PATH = `/usr/bin:/bin:${env['PATH'] ?? '/run/current-system/sw/bin'}`
  const child = spawn('/bin/sh', ['-c', PROBE, directory], { stdio: 'ignore', env: { PATH } })
  using limit = deadline(clock, PROBE_MS, () => new Error('timeout'))
  await once(child, 'exit', { signal: limit.signal }).catch(() => undefined)
  if (!limit.signal.aborted) return (child.exitCode ?? 0) > 0 ? 'cannot be written' : undefined
  child.kill('SIGKILL')
  child.unref()
  return `has not answered for ${PROBE_MS / 1000} s`
}

/** A private directory beside the sockets of mesh-client.c, for the statistics and the launchers. */
export function spareDirectory({ XDG_RUNTIME_DIR = '' }: Context['env']): string | undefined {
  const uid = process.geteuid?.()
  const inTmp = `/tmp/mesh-${uid}`
  for (const parent of [join(XDG_RUNTIME_DIR, 'mesh'), inTmp])
    try {
      if (!parent.startsWith('/')) continue
      // After `su`, XDG_RUNTIME_DIR may belong to another user, whose own mesh would then be locked out.
      if (parent !== inTmp && statSync(XDG_RUNTIME_DIR).uid !== uid) continue
      mkdirSync(parent, { recursive: true, mode: 0o700 })
      const found = lstatSync(parent)
      if (!found.isDirectory() || found.uid !== uid || (found.mode & 0o022) !== 0) continue
      mkdirSync(join(parent, 'cc'), { recursive: true, mode: 0o700 })
      return join(parent, 'cc')
    } catch {
      // The next place may work.
    }
  return undefined
}
