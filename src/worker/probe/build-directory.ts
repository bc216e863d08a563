/**
 * Checks whether builds can run the programs that they make. Build directories are in the data directory, whose file
 * system may be mounted noexec or read-only; each build there would fail as if it were its own fault.
 */
import { mkdtemp } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { hasCode, messageOf } from '../../base/errors.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import { oneLine, type FeatureProbeResult } from './machine-property.ts'
import { tryProgram } from './try-program.ts'

const PLACE_CHARS_MAX = 256
/** Exit code of a shell for a program that it is not permitted to execute. */
const NOT_EXECUTABLE = 126
/**
 * A shell writes and runs the file: a file that this process has just written may still be open in another child
 * process, and Linux then refuses to execute it.
 */
const TRIAL = `printf '#!/bin/sh\\n' > "$1/trial" && chmod 755 "$1/trial" || exit 0
"$1/trial"`

/** `data` is the data directory, which need not exist yet. */
export async function probeBuildDirectory(data: string): Promise<FeatureProbeResult> {
  let own: string
  try {
    own = await makeDirectoryIn(data)
  } catch (error) {
    if (hasCode(error, 'EROFS')) return { ok: false, why: `${shown(data)} is read-only` }
    // A full disk is reported by the store. If the data directory belongs to another user, the node that runs as that
    // user checks it.
    return { ok: true, why: `not tried: ${messageOf(error)}` }
  }
  try {
    const { code, why } = await tryProgram('/bin/sh', ['-c', TRIAL, 'sh', own])
    if (code === 0) return execAllowedResult(dirname(own))
    // A probe that could not be started, or timed out, says nothing about the file system.
    if (code !== NOT_EXECUTABLE) return { ok: true, why: `not tried: ${why}` }
    // The shell's error is `PATH: REASON`; only the reason is shown.
    return {
      ok: false,
      why: `programs do not run in ${shown(dirname(own))}: ${why.split(': ').at(-1)}`,
    }
  } finally {
    await removeTree(own)
  }
}

export const execAllowedResult = (place: string): FeatureProbeResult => ({
  ok: true,
  why: `a program ran in ${shown(place)}`,
})

const shown = (path: string): string => oneLine(path, PLACE_CHARS_MAX)

async function makeDirectoryIn(path: string): Promise<string> {
  try {
    return await mkdtemp(join(path, '.mesh-trial-'))
  } catch (error) {
    if (!hasCode(error, 'ENOENT') || path === dirname(path)) throw error
    return makeDirectoryIn(dirname(path))
  }
}
