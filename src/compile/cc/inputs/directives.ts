/**
 * Reads the preprocessor directives of a source without evaluating them. Conditions and comments are ignored, so the result
 * usually names more files than the compiler opens. Pure.
 */

/** A file name with its delimiters: `"a.h"` or `<b.h>`. */
export type HeaderName = string

export interface Macro {
  /** Undefined for an object-like macro. */
  readonly parameters: readonly string[] | undefined
  readonly body: string
}

/** A use of `__has_include`, or of a macro that wraps it. */
export interface HasIncludeTest {
  /** The argument text; undefined if no parenthesis follows the name. */
  readonly argument: string | undefined
  /** The macro whose body contains this `__has_include`, if any. */
  readonly within: (Macro & { readonly name: string }) | undefined
}

/** Matches whitespace and comments. Each comment stops at its first terminator, to avoid exponential backtracking. */
const GAP = String.raw`(?:[ \t\f\v\0]|/\*[^*]*\*+(?:[^/*][^*]*\*+)*/)*`
/** The rest of the line is matched by lookahead, because an apparent comment start may be inside a string. */
const DIRECTIVE = new RegExp(
  String.raw`(?:^|\*/)[ \t\f\v\0]*(?:#|%:)${GAP}(include_next|include|import|embed|define|if|elif)\b${GAP}(?=((?:"[^"\r\n]*"|/\*[^]*?\*/|[^\r\n])*))`,
  'gm',
)
const SPLICE = /\\[ \t]*(?:\r\n?|\n)/g
const COMMENT = /("[^"\r\n]*"|<[^>\s*]*>)|\/\*[^]*?\*\/|\/\/.*/g
const LITERAL = /^(?:"[^"]+"|<[^>]+>)/
const DEFINITION = /^([\w$]+)(?:\(([^)]*)\))?(.*)$/
/** Matches the assembler's `.incbin` and `.include`, including inside C strings. */
const ASSEMBLER_INPUT =
  /\.inc(?:bin\b(?!\s*[(;,=)])|lude(?=\s*\\?"))(?:(?:\s|\\t)*(\\?")([^"\\\s]+)\1)?/gi
/** Matches `#line` markers. gcc reads the named file to quote it in diagnostics. A pattern that starts with `^` is slower. */
const LINE_MARKER = /#(?<=^[ \t]*#)[ \t]*(?:line[ \t]+)?\d+[ \t]+("[^"\r\n]+")/gm
const EMBED_PARAMETERS = /(?<=^\w+)\s+\w[^]*/
/** Matches `once` as a possible pragma argument, but not within a sentence or expression. */
const ONCE = /\bonce[ \t]*(?:[\\"),/]|$)/m
const CLOCK_MACRO = /\b__(?:DATE|TIME|TIMESTAMP)__\b/
/** Trigraphs for `#` and `\`, which only some language standards have. */
const TRIGRAPH = /^[ \t]*\?\?=|\?\?\/[ \t]*$/m

const HEADER_IN_MACRO =
  /<[\w./+-]+\.(?:h|hh|[hi]pp|hxx|in[cl])>|"[\w./+-]+\.(?:h|hh|[hi]pp|hxx|in[cl])"/g
/** Matches two or more directories before a macro in capitals, as in `boost/mpl/vector/AUX778076_VECTOR_HEADER`. */
const DIRECTORY_BEFORE_MACRO = /(?<![\w./])(?:[a-z]\w*\/){2,}(?=[A-Z][A-Z\d_]+\b(?![./]))/g

/** The headers and directories that a file's macros name. A computed include may lead to them. */
interface Mentions {
  readonly headers: readonly HeaderName[]
  readonly directories: readonly string[]
}

/** The memory for the lists and maps of a typical header. */
const FIXED_BYTES = 2_000

/** Returns a text as it appears in a file that was decoded as Latin-1. */
export const latin1 = (text: string): string => Buffer.from(text).toString('latin1')

/** Looks for ‘ and ’ in a Latin-1 text: for their bytes, and for escapes of their code points, names or last bytes. */
export const mayHaveCurlyQuotes = (text: string): boolean =>
  (text.includes('\u00E2\u0080') && /\u00E2\u0080[\u0098\u0099]/.test(text)) ||
  (text.includes('\\') && /\\(?:[uUx]\{?0*(?:201|9)[89]|(?:o\{0*)?23[01]|N\{)/.test(text))

export const parseHeaderLiteral = (text: string): HeaderName | undefined => LITERAL.exec(text)?.[0]

/** Returns the names of the files that the assembler reads, with undefined for each name that is not a literal. */
export const assemblerInputsIn = (text: string): (string | undefined)[] =>
  [...text.matchAll(ASSEMBLER_INPUT)].map((match) => match[2])

export class Directives {
  readonly includes: HeaderName[] = []
  /** Arguments of `#include` directives that are not literal file names. */
  readonly computed: string[] = []
  readonly assemblerInputs: string[] = []
  /** The files that `#line` names. */
  readonly origins: readonly HeaderName[]
  /** Only the preprocessor can tell what the file reads, or whether it uses the date. */
  readonly needsPreprocessor: boolean
  readonly mentionsClock: boolean
  /** Whether the text may have the quotation marks that gcc prints in a UTF-8 locale. */
  readonly hasCurlyQuotes: boolean
  /** Whether the file uses `#pragma GCC dependency`, which makes the compiler compare modification times. */
  readonly dependsOnTimes: boolean
  /** The file may have `#pragma once` in some spelling. */
  readonly mayBeOnce: boolean
  /** The file has `#import`, or a macro that may expand to `#pragma once` in another file. */
  readonly marksOthersOnce: boolean = false
  /** A condition or a macro mentions `__has_include` or `__has_embed`. */
  readonly testsFiles: boolean
  /** One line per `#define` and per condition. Conditions are prefixed with `?`. */
  readonly lines: string
  #mentions: Mentions | undefined
  readonly #macros = new Map<string, readonly Macro[]>()
  readonly #tests = new Map<string, readonly HasIncludeTest[]>()

  /** `source` must be decoded as Latin-1. All extracted names are Latin-1 too. */
  constructor(source: string) {
    const text = source.replace(/^\u00EF\u00BB\u00BF/, '').replaceAll(SPLICE, '')
    const lines = ['']
    for (const [, directive, rest = ''] of text.matchAll(DIRECTIVE)) {
      const literal = parseHeaderLiteral(rest)
      if (directive === 'import') this.marksOthersOnce = true
      if (directive === 'define') lines.push(withoutComments(rest))
      else if (directive === 'if' || directive === 'elif') lines.push(`? ${withoutComments(rest)}`)
      else if (literal === undefined && directive === 'embed')
        this.computed.push(copyOf(withoutComments(rest).replace(EMBED_PARAMETERS, '')))
      else if (literal === undefined) this.computed.push(copyOf(withoutComments(rest)))
      else this.includes.push(copyOf(literal))
    }
    this.lines = lines.join('\n')
    this.testsFiles = /__has_(?:include|embed)/.test(this.lines)
    this.origins = [...new Set(text.matchAll(LINE_MARKER).map(([, name = '']) => name))].map(copyOf)
    const inputs = assemblerInputsIn(text)
    for (const name of inputs) if (name !== undefined) this.assemblerInputs.push(copyOf(name))
    this.mentionsClock = CLOCK_MACRO.test(text)
    this.hasCurlyQuotes = mayHaveCurlyQuotes(text)
    this.needsPreprocessor =
      inputs.includes(undefined) || (text.includes('??') && TRIGRAPH.test(text))
    this.dependsOnTimes = /\bGCC\s+dependency\s+\\?["<]/.test(text)
    this.mayBeOnce = ONCE.test(text) && ONCE.test(withoutComments(text))
    this.marksOthersOnce ||= ONCE.test(this.lines)
  }

  /** `fields` are those that `JSON.stringify` has kept. */
  static restore(fields: object): Directives {
    return Object.assign(new Directives(''), fields)
  }

  get memoryBytes(): number {
    return FIXED_BYTES + this.lines.length
  }

  get mentions(): Mentions {
    const find = (pattern: RegExp): string[] => {
      const text = [this.lines, ...this.computed].join('\n')
      return [...new Set(text.match(pattern))].map(copyOf)
    }
    return (this.#mentions ??= {
      headers: find(HEADER_IN_MACRO),
      directories: find(DIRECTORY_BEFORE_MACRO),
    })
  }

  macroNames(): Set<string> {
    return new Set(this.lines.match(/^[\w$]+/gm))
  }

  macros(name: string): readonly Macro[] {
    let macros = this.#macros.get(name)
    if (macros === undefined) {
      macros = this.#linesWith(`\n${name}`).flatMap((line) => {
        const macro = macroOf(line)
        return macro?.name === name ? [macro] : []
      })
      this.#macros.set(name, macros)
    }
    return macros
  }

  /** The uses of `name` in conditions and macro bodies, except those by `defined`. */
  tests(name: string): readonly HasIncludeTest[] {
    let tests = this.#tests.get(name)
    if (tests === undefined) {
      tests = this.#linesWith(name).flatMap((line) => testsIn(line, name))
      this.#tests.set(name, tests)
    }
    return tests
  }

  #linesWith(text: string): string[] {
    const all = this.lines
    const lines: string[] = []
    for (let at = all.indexOf(text); at >= 0;) {
      const end = all.indexOf('\n', at + 1)
      lines.push(all.slice(all.lastIndexOf('\n', at) + 1, end < 0 ? undefined : end))
      at = end < 0 ? -1 : all.indexOf(text, end)
    }
    return lines
  }
}

const withoutComments = (text: string): string =>
  (text.includes('/')
    ? text.replaceAll(COMMENT, (_all, kept?: string) => kept ?? ' ')
    : text
  ).trim()

/** Copies a substring so that it does not keep its parent string in memory. */
const copyOf = (text: string): string => Buffer.from(text, 'latin1').toString('latin1')

const parameterName = (text: string): string =>
  text.trim() === '...' ? '__VA_ARGS__' : text.replace('...', '').trim()

function macroOf(line: string): HasIncludeTest['within'] {
  const [, name, parameters, body = ''] = DEFINITION.exec(line) ?? []
  if (name === undefined) return undefined
  return { name, parameters: parameters?.split(',').map(parameterName), body: body.trim() }
}

function testsIn(line: string, name: string): HasIncludeTest[] {
  const within = macroOf(line)
  const use = new RegExp(
    String.raw`(?<!\bdefined[\s(]*)(?<![\w$])${name.replaceAll('$', '\\$')}(?![\w$])(?:\s*\(\s*("[^"]*"|<[^>]*>|[^)]*))?`,
    'g',
  )
  return [...(within?.body ?? line).matchAll(use)].map(([, argument]) => ({
    argument: argument?.trim(),
    within,
  }))
}
