/** `mesh explain` and the generator of docs/errors.md, both based on the error table in base/errors.ts. */
import { ERRORS, isErrorCode, MeshError, type ErrorCode } from '../../base/errors.ts'
import { closestWords } from '../../base/spelling-suggestions.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { wrapWords } from '../../base/word-wrap.ts'
import { isTopic, TOPICS } from './topics.ts'

export async function explain(context: Context, args: Arguments): Promise<number> {
  const [asked] = args.operands
  if (asked === undefined) {
    if (args.flag('json')) await printJson(context.stdout, ERRORS)
    else
      await printLines(
        context.stdout,
        codes().map((code) => `${code}  ${ERRORS[code].title}`),
      )
    return 0
  }
  if (isTopic(asked)) {
    const { title, paragraphs } = TOPICS[asked]
    if (args.flag('json')) await printJson(context.stdout, { topic: asked, title, paragraphs })
    else
      await printLines(context.stdout, [
        `${asked}: ${title}`,
        ...paragraphs.flatMap((text) => [
          '',
          ...(text.startsWith('  ') ? text.split('\n') : wrapWords(text, 80)),
        ]),
      ])
    return 0
  }
  // Also accept a whole error message, or a code without its leading zero.
  const [, digits] = /^(\d{1,4})$/.exec(asked) ?? /MESH0?(\d{3,4})\b/i.exec(asked) ?? []
  const code = digits === undefined ? asked.toUpperCase() : `MESH${digits.padStart(4, '0')}`
  if (!isErrorCode(code))
    throw new MeshError('MESH0601', `there is no error code ${JSON.stringify(asked)}`, {
      hints: [
        `the nearest: ${closestWords(code, codes(), 2).join(', ')}`,
        `topics: ${Object.keys(TOPICS).join(', ')}`,
      ],
    })
  if (args.flag('json')) await printJson(context.stdout, { code, ...ERRORS[code] })
  else
    await printLines(context.stdout, [
      `${code}: ${ERRORS[code].title}`,
      '',
      ...wrapWords(ERRORS[code].explain, 80),
      '',
      facts(code),
    ])
  return 0
}

export function errorsMarkdown(): string {
  const sections = codes().map((code) => {
    const { title, explain: text, exit, retryable } = ERRORS[code]
    return `## ${code}\n\n**${title}.** ${text}\n\nExit status ${exit}${retryable ? ', temporary' : ''}.\n`
  })
  return `# Error codes

Generated from \`src/base/errors.ts\` (\`mesh explain CODE\` prints the same). A code never changes its meaning.
Each message has the observed values; this page has what they mean and what to do. Retrying helps only if an error is temporary.

${sections.join('\n')}`
}

const codes = (): ErrorCode[] => Object.keys(ERRORS).filter(isErrorCode).toSorted()

const facts = (code: ErrorCode): string =>
  `Exit status ${ERRORS[code].exit}. ${
    ERRORS[code].retryable ? 'The same command may work later.' : 'Retrying does not help.'
  }`
