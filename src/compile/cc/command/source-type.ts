/** Decides the language of a source from `-x` or its extension. Pure. */
import { extname } from 'node:path'

const LANGUAGES = ['c', 'c++', 'objective-c', 'objective-c++', 'assembler-with-cpp'] as const
type Language = (typeof LANGUAGES)[number]

export interface SourceType {
  readonly language: Language
  readonly form: 'source' | 'header' | 'preprocessed'
}

const EXTENSIONS: ReadonlyMap<string, string> = new Map(
  Object.entries({
    c: 'c',
    'c-header': 'h',
    'c-cpp-output': 'i',
    'c++': 'cc cp cxx cpp CPP c++ C',
    'c++-header': 'hh H hpp hxx',
    'c++-cpp-output': 'ii',
    'objective-c': 'm',
    'objective-c++': 'mm M',
    'assembler-with-cpp': 'S sx',
    assembler: 's',
  }).flatMap(([name, all]) => all.split(' ').map((one) => [`.${one}`, name] as const)),
)
const CXX_COMPILER = /\+\+(?:-[\d.]+)?$/

/** `given` is the value of the preceding `-x`. Returns undefined for other languages and for linker inputs. */
export function sourceTypeOf(
  given: string | undefined,
  source: string,
  program: string,
): SourceType | undefined {
  const implied = EXTENSIONS.get(extname(source)) ?? ''
  const byDriver = CXX_COMPILER.test(program) ? implied.replace(/^c(?=-|$)/, 'c++') : implied
  const name = given === undefined || given === 'none' ? byDriver : given
  if (name === 'assembler') return { language: 'assembler-with-cpp', form: 'preprocessed' }
  if (name === 'cpp-output') return { language: 'c', form: 'preprocessed' }
  const base = name.replace(/-(?:header|cpp-output)$/, '')
  const language = LANGUAGES.find((one) => one === base)
  const form = name === base ? 'source' : name.endsWith('-header') ? 'header' : 'preprocessed'
  return language && { language, form }
}
