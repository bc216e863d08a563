/** Prints the lists of commands such as `mesh secret ls`. */
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { viewOptions } from './query-views.ts'
import { table, type Column } from '../../client/text/table.ts'

/** Prints rows as a table or JSON. `empty` is the message for an empty table. */
export async function printList<Row>(
  context: Context,
  args: Arguments,
  rows: readonly Row[],
  { empty, columns }: { readonly empty: string; readonly columns: readonly Column<Row>[] },
): Promise<number> {
  if (args.flag('json')) await printJson(context.stdout, rows)
  else
    await printLines(
      context.stdout,
      rows.length === 0 ? [empty] : table(columns, rows, viewOptions(context)),
    )
  return 0
}
