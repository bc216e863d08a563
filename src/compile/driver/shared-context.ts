/** The context for the many compiles of one command: none may replace the process, and each notice is printed once. */
import type { Context } from '../../client/invocation/context.ts'
import { runCompiler } from '../local/run-compiler.ts'

export function sharedContext(context: Context, gone: AbortSignal): Context {
  const { cwd, env, stdout, stderr } = context
  const notices = new Set<string>()
  const isDue = (line: string): boolean => {
    if (notices.has(line)) return false
    notices.add(line)
    return context.isDue?.(line) !== false
  }
  const become: Context['become'] = async (words, held) => {
    using _ = held
    const printed = await runCompiler({ cwd, env, gone }, words)
    gone.throwIfAborted()
    if (printed !== undefined)
      await Promise.all([stdout.write(printed.stdout), stderr.write(printed.stderr)])
    if (typeof printed?.code === 'number') return printed.code
    await stderr.write(
      `mesh: ${words[0]} ${printed ? 'was killed by a signal' : 'cannot be run'}\n`,
    )
    return 1
  }
  return Object.create(context, { isDue: { value: isDue }, become: { value: become } })
}
