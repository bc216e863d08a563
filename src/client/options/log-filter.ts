/** Parses `--grep`, `--ignore-case` and `--tail`, which select the lines of a log. */
import { MeshError } from '../../base/errors.ts'
import { LogView, regexSyntaxErrorOf, TAIL_LINES_MAX } from '../../wire/logs/log-view.ts'
import type { Arguments } from '../invocation/command.ts'

export function parseLogFilter(args: Arguments, command: string): LogView {
  const tail = args.parsed(
    'tail',
    (text) => (/^\d+$/.test(text) ? LogView.shape.tail.safeParse(Number(text)).data : undefined),
    `a number from 1 to ${TAIL_LINES_MAX}`,
  )
  const grep = args.text('grep')
  const problem = grep === undefined ? undefined : regexSyntaxErrorOf(grep)
  if (problem !== undefined)
    throw new MeshError('MESH0002', `mesh ${command}: --grep ${JSON.stringify(grep)}: ${problem}`)
  return {
    ...(grep === undefined ? {} : { grep }),
    ...(args.flag('ignore-case') ? { ignoreCase: true } : {}),
    ...(tail === undefined ? {} : { tail }),
  }
}
