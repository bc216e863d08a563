/** Formats the output of `mesh pin`. */
import { formatDuration, formatSize, plural } from '../../base/units.ts'
import { printableLine } from '../../client/text/style.ts'
import { table } from '../../client/text/table.ts'
import type { Pin } from '../../wire/blobs/storage.ts'
import { cidOf } from '../../wire/core/digest.ts'
import type { PathPin, PinProgress } from '../../wire/jobs/path-pins.ts'
import type { ViewOptions } from './query-views.ts'

export const pinnedCid = ({ digest, kind }: Pick<Pin, 'digest' | 'kind'>): string =>
  cidOf(digest, kind === 'dir' ? 'object' : 'raw')

export function pinLines(pins: readonly Pin[], options: ViewOptions): string[] {
  return table(
    [
      { header: 'KIND', cell: ({ kind }) => kind },
      {
        header: 'SIZE',
        align: 'right',
        cell: ({ kind, size }) => (kind === 'dir' ? '-' : formatSize(size)),
      },
      {
        header: 'AGE',
        align: 'right',
        cell: ({ atWall }) => formatDuration(options.nowWallMs - Date.parse(atWall)),
      },
      { header: 'CID', cell: pinnedCid },
      { header: 'LABEL', cell: ({ label }) => label },
    ],
    pins,
    options,
  )
}

const pathsText = ({ paths: [first = '', ...others] }: PathPin): string =>
  others.length === 0 ? first : `${first} and ${others.length} more`

export const pathPinName = (pin: PathPin): string =>
  printableLine(pin.label === '' ? pathsText(pin) : `${pathsText(pin)} as ${pin.label}`)

const closureText = ({ pathCount, narBytes }: Pick<PathPin, 'pathCount' | 'narBytes'>): string =>
  `${plural(pathCount, 'store path')}, ${formatSize(narBytes)}`

export const pinProgressText = (progress: PinProgress): string =>
  progress.step === 'reading'
    ? `reading the closure: ${closureText(progress)}`
    : `copying ${closureText(progress)} to store nodes; ${progress.copies} of them ${progress.copies === 1 ? 'has' : 'have'} it`

export const pinnedLines = (pin: PathPin, replaced: PathPin | undefined): string[] => [
  `pinned ${pathPinName(pin)} on ${pin.stores.join(' and ')}: ${closureText(pin)}`,
  ...(replaced ? [printableLine(`unpinned ${pathsText(replaced)}, which had that label`)] : []),
]

export function pathPinLines(pins: readonly PathPin[], options: ViewOptions): string[] {
  const rows = table(
    [
      { header: 'LABEL', cell: ({ label }) => label },
      { header: 'PATHS', align: 'right', cell: ({ pathCount }) => `${pathCount}`, spare: 2 },
      { header: 'SIZE', align: 'right', cell: ({ narBytes }) => formatSize(narBytes) },
      {
        header: 'AGE',
        align: 'right',
        cell: ({ atWall }) => formatDuration(options.nowWallMs - Date.parse(atWall)),
        spare: 1,
      },
      { header: 'KEPT BY', cell: ({ stores }) => stores.join(', ') || 'no node' },
      { header: 'CLOSURE OF', cell: pathsText },
    ],
    pins,
    options,
  )
  const problems = pins.flatMap((pin) =>
    pin.problem === undefined ? [] : `! ${pathPinName(pin)}: ${printableLine(pin.problem)}`,
  )
  return [...rows, ...problems]
}
