/** A collapsible table with a chart's data, for accessibility. */
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'

/** Renders a chart's data as a collapsible table. `rows` is called only while the table is expanded. */
export function ChartDataTable({
  head,
  rows,
}: {
  readonly head: ComponentChildren
  readonly rows: () => ComponentChildren
}) {
  const [isOpen, setOpen] = useState(false)
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>As a table</summary>
      <div class="scroll">
        <table>
          <thead>
            <tr>{head}</tr>
          </thead>
          <tbody>{isOpen && rows()}</tbody>
        </table>
      </div>
    </details>
  )
}
