/**
 * A job runs with the usual locale and colours, so that colleagues with other settings share it. gcc's messages are then
 * converted to the user's locale where that is exact. Otherwise the compile runs again with the user's settings. Pure.
 */
import type { Context } from '../../../client/invocation/context.ts'
import type { CompileCommand } from '../command/compile-command.ts'
import type { Toolchain } from '../inputs/toolchain.ts'

/** Options with which the locale or the compiler's path may reach an output file. */
const RECORDS_STYLE = /^-[fg][^=]*(?:charset(?!=utf-?8$)|record-(?!gcc-switches)|plugin)/i
const NOT_ASCII = /\P{ASCII}/u
const CURLY_QUOTES = /[‘’]/g

/** Has those of `LC_ALL`, `LANG` and `GCC_COLORS` that a job sets. */
type Style = Readonly<Record<string, string>>

export interface MessageStyles {
  /** The style that gives the messages of a local compile. */
  readonly own: Style
  readonly ofJob: Style
}

export const mayRecordStyle = ({ isPlain, options }: CompileCommand): boolean =>
  !isPlain || options.some((option) => RECORDS_STYLE.test(option))

export function messageStylesOf(
  { GCC_COLORS }: Context['env'],
  { locales, isClang }: Toolchain,
  isShared: boolean,
): MessageStyles {
  const own = { ...locales.own, ...(GCC_COLORS !== undefined && !isClang && { GCC_COLORS }) }
  return { own, ofJob: isShared ? locales.usual : own }
}

export const differInColours = ({ own, ofJob }: MessageStyles): boolean =>
  own['GCC_COLORS'] !== ofJob['GCC_COLORS']

/** Whether the user's locale gives the same messages, except for their quotation marks. */
export function fitsOwnLocale(
  { own, ofJob }: MessageStyles,
  stderr: Buffer,
  mayReplaceQuotes: () => boolean,
): boolean {
  if (own['LC_ALL'] === ofJob['LC_ALL'] && own['LANG'] === ofJob['LANG']) return true
  const text = stderr.toString()
  if (!NOT_ASCII.test(text)) return true
  return !NOT_ASCII.test(text.replaceAll(CURLY_QUOTES, '')) && mayReplaceQuotes()
}

export const withOwnQuotes = ({ own, ofJob }: MessageStyles, stderr: Buffer): Buffer =>
  own['LC_ALL'] === ofJob['LC_ALL']
    ? stderr
    : Buffer.from(stderr.toString().replaceAll(CURLY_QUOTES, "'"))
