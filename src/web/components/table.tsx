/** A table that renders only the visible rows when it is long. */
import type { ComponentChildren } from 'preact'
import { useEffect, useMemo, useRef, useState } from 'preact/hooks'

/** Row height in long tables; must match the style sheet. */
const ROW_PX = 37
const WHOLE_MAX = 200
const AROUND = 20

export interface Column<T> {
  readonly title: string
  readonly cell: (row: T) => ComponentChildren
  /** CSS classes: `wide` is hidden on phones, `number` is right-aligned, and `main` takes the remaining width. */
  readonly class?: string
  /** Lets the user sort the rows by this column: descending, then ascending, then as they were. */
  readonly sortKey?: (row: T) => number
}

interface TableProps<T> {
  readonly rows: readonly T[]
  readonly columns: readonly Column<T>[]
  readonly keyOf: (row: T) => string
  readonly label: string
}

interface Sorting {
  readonly title: string
  readonly order: 'ascending' | 'descending'
}

function nextSorting(title: string, sorting: Sorting | undefined): Sorting | undefined {
  if (sorting?.title !== title) return { title, order: 'descending' }
  return sorting.order === 'descending' ? { title, order: 'ascending' } : undefined
}

export function Table<T>({ rows: given, columns, keyOf, label }: TableProps<T>) {
  const [sorting, setSorting] = useState<Sorting>()
  const rows = useMemo(() => {
    const key = columns.find(({ title }) => title === sorting?.title)?.sortKey
    const sign = sorting?.order === 'ascending' ? 1 : -1
    if (key === undefined) return given
    const keyed = given.map((row) => ({ row, key: sign * key(row) }))
    return keyed.toSorted((a, b) => a.key - b.key).map(({ row }) => row)
  }, [given, sorting])
  const body = useRef<HTMLTableSectionElement>(null)
  const isLong = rows.length > WHOLE_MAX
  const [first, last] = useWindow(body, isLong, rows.length)
  const shown = isLong ? rows.slice(first, last) : rows
  return (
    <div class="scroll" tabIndex={0} role="region" aria-label={label}>
      <table class={isLong ? 'long' : ''} aria-rowcount={rows.length + 1}>
        <thead>
          <tr>
            {columns.map(({ title, sortKey, class: name }) => (
              <th
                key={title}
                scope="col"
                class={name}
                aria-sort={sorting?.title === title ? sorting.order : undefined}
              >
                {sortKey === undefined ? (
                  title
                ) : (
                  <button type="button" onClick={() => setSorting(nextSorting(title, sorting))}>
                    {title}
                  </button>
                )}
              </th>
            ))}
          </tr>
        </thead>
        <tbody ref={body}>
          {isLong && <Spacer rows={first} columns={columns.length} />}
          {shown.map((row, at) => (
            <tr key={keyOf(row)} aria-rowindex={isLong ? first + at + 2 : undefined}>
              {columns.map(({ title, cell, class: name }) => (
                <td key={title} class={name}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
          {isLong && <Spacer rows={rows.length - last} columns={columns.length} />}
        </tbody>
      </table>
    </div>
  )
}

const Spacer = ({ rows, columns }: { readonly rows: number; readonly columns: number }) => (
  <tr aria-hidden="true" class="spacer">
    <td colSpan={columns} style={{ height: `${rows * ROW_PX}px` }} />
  </tr>
)

/** Returns the range of rows in and near the viewport. */
function useWindow(
  body: { readonly current: HTMLElement | null },
  isLong: boolean,
  count: number,
): readonly [first: number, last: number] {
  const [first, setFirst] = useState(0)
  const seen = Math.ceil(innerHeight / ROW_PX) + 2 * AROUND
  useEffect(() => {
    if (!isLong) return undefined
    const look = (): void => {
      const top = body.current?.getBoundingClientRect().top ?? 0
      const at = Math.floor(-top / ROW_PX) - AROUND
      // Round to ten rows, to avoid rendering on every scroll event.
      setFirst(Math.max(0, Math.floor(at / 10) * 10))
    }
    look()
    addEventListener('scroll', look, { passive: true })
    addEventListener('resize', look)
    return () => {
      removeEventListener('scroll', look)
      removeEventListener('resize', look)
    }
  }, [isLong])
  const from = Math.max(0, Math.min(first, count - seen))
  return [from, Math.min(count, from + seen)]
}
