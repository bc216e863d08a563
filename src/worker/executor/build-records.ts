/**
 * An on-disk record of each running build (first process, its start time, cgroups), so that the next executor can clean
 * up after one that was killed. The record is removed when the build ends.
 */
import { mkdirSync, readdirSync, readFileSync, unlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as z from 'zod'
import { hasCode } from '../../base/errors.ts'
import type { CgroupPaths } from '../cgroups/build-group.ts'
import { CGROUP_CONTROLS } from '../cgroups/parent-cgroups.ts'
import { bootId, liveStatOf } from '../../proc/process-stat.ts'
import { tryParseJson } from '../../base/json.ts'

const GroupPath = z.object({ version: z.union([z.literal(1), z.literal(2)]), path: z.string() })
const BuildRecord = z.object({
  attempt: z.string(),
  directory: z.string(),
  /** The `bootId()` at the start. If it has changed, none of the build's processes is alive. */
  boot: z.string(),
  pid: z.int().min(1),
  startTicks: z.int().min(0),
  groups: z.partialRecord(z.enum(CGROUP_CONTROLS), GroupPath),
})
export type BuildRecord = z.infer<typeof BuildRecord>

const directoryOf = (dataDirectory: string): string => join(dataDirectory, 'sandbox', 'running')
const pathOf = (dataDirectory: string, attempt: string): string =>
  join(directoryOf(dataDirectory), encodeURIComponent(attempt))

/** Writes the record synchronously (tens of microseconds), so that the build does not run untracked. */
export function writeBuildRecord(
  dataDirectory: string,
  build: {
    readonly attempt: string
    readonly directory: string
    readonly pid: number
    readonly groups: CgroupPaths
  },
): void {
  const process = liveStatOf(build.pid)
  if (process === undefined) return // The process has already exited.
  const record: BuildRecord = { ...build, boot: bootId(), startTicks: process.startTicks }
  mkdirSync(directoryOf(dataDirectory), { recursive: true, mode: 0o700 })
  writeFileSync(pathOf(dataDirectory, build.attempt), JSON.stringify(record), { mode: 0o600 })
}

export function removeBuildRecord(dataDirectory: string, attempt: string): void {
  try {
    unlinkSync(pathOf(dataDirectory, attempt))
  } catch (error) {
    if (!hasCode(error, 'ENOENT')) throw error
  }
}

/** Returns the saved PID and cgroups of each build whose end was not observed. Deletes files truncated by a crash. */
export function readBuildRecords(dataDirectory: string): BuildRecord[] {
  let names: string[]
  try {
    names = readdirSync(directoryOf(dataDirectory))
  } catch (error) {
    if (!hasCode(error, 'ENOENT')) throw error
    return []
  }
  return names.flatMap((name) => {
    const path = join(directoryOf(dataDirectory), name)
    try {
      const parsed = BuildRecord.safeParse(tryParseJson(readFileSync(path, 'utf8')))
      if (!parsed.success) unlinkSync(path)
      return parsed.data ?? []
    } catch (error) {
      // An executor that briefly outlives its daemon may have just removed the record.
      if (!hasCode(error, 'ENOENT')) throw error
      return []
    }
  })
}
