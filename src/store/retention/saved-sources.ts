/** Keeps the root's hold on sources and downloads in a file, so that it outlasts a restart and an absent root. */
import { existsSync, readFileSync } from 'node:fs'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { replaceFile } from '../../io/fs/replace-file.ts'
import { BlobHolder } from '../../wire/blobs/blob-holder.ts'
import { RetainedEntry } from './retained-entry.ts'
import type { BlobRetainers } from './retainers.ts'

const RENEW_MS = 24 * 3_600_000
/** Time for which the sources stay if the root never returns: the longest wait limit, from the last renewal. */
const SOURCES_HELD_MS = 31 * 24 * 3_600_000
const HOLDER = 'saved sources'

const Saved = z.object({
  atWall: z.number(),
  entries: z.array(RetainedEntry.extend({ holder: BlobHolder.optional() })),
})

/** Holds the saved sources, and returns the function that replaces them. That throws if it cannot write the file. */
export function holdSavedSources(
  { clock, log, retainers }: { clock: Clock; log: Logger; retainers: BlobRetainers },
  path: string,
): (entries: RetainedEntry[]) => void {
  let written = { atWall: 0, text: '[]' }
  const ageMs = (atWall: number): number => Math.max(0, clock.wallMs() - atWall)
  const hold = ({ atWall, entries }: z.infer<typeof Saved>): void => {
    if (entries.length === 0) retainers.drop(HOLDER)
    else retainers.hold(HOLDER, entries, SOURCES_HELD_MS - ageMs(atWall))
  }
  try {
    if (existsSync(path)) {
      const saved = Saved.parse(JSON.parse(readFileSync(path, 'utf8')))
      hold(saved)
      written = { atWall: saved.atWall, text: JSON.stringify(saved.entries) }
    }
  } catch (error) {
    log.warn({ err: error, path }, 'the list of held sources cannot be read')
  }
  return (entries) => {
    const [atWall, text] = [clock.wallMs(), JSON.stringify(entries)]
    if (text === written.text && (entries.length === 0 || ageMs(written.atWall) < RENEW_MS)) return
    // On a full disk, the write may need the space that the new list releases.
    hold({ atWall, entries })
    written = { atWall, text: '' }
    replaceFile(path, `{"atWall":${atWall},"entries":${text}}`)
    written = { atWall, text }
  }
}
