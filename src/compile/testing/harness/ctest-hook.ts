/**
 * Two conditions in CTestTestfile.cmake, which act only under `mesh with --tests`. Their code runs among the project's,
 * so all its names begin with `_mesh_`.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Context } from '../../../client/invocation/context.ts'
import { replaceFile } from '../../local/replace-file.ts'
import { UnsupportedHarness, type HarnessTest, type Launch } from './harness.ts'

const HOOK_ENV = 'MESH_CTEST_HOOK'
const hookOf = (edge: string): string =>
  `if(DEFINED ENV{${HOOK_ENV}}) # set by mesh with --tests\n  include("$ENV{${HOOK_ENV}}.${edge}")\nendif()\n`

const quoted = (text: string): string => `"${text.replaceAll(/[\\"$]/g, '\\$&')}"`

/**
 * A new definition keeps the old one under a name with another underscore. ctest's own command gets a second one, so
 * that it survives if the project redefines `add_test` too. A reference to each argument keeps empty ones, and those
 * with a semicolon.
 */
const ADD_TEST = `function(add_test)
  set(_mesh_key "_mesh_wrapped \${ARGV0}")
  set(_mesh_code "\\"\\\${ARGV0}\\" \${\${_mesh_key}}")
  set(_mesh_at 1)
  if(DEFINED "\${_mesh_key}")
    set(_mesh_at 2)
  endif()
  while(_mesh_at LESS ARGC)
    string(APPEND _mesh_code " \\"\\\${ARGV\${_mesh_at}}\\"")
    math(EXPR _mesh_at "\${_mesh_at} + 1")
  endwhile()
  cmake_language(EVAL CODE "__add_test(\${_mesh_code})")
endfunction()
function(_add_test)
endfunction()
`

/** Returns the variable that turns the hook on. Throws UnsupportedHarness. */
export function installHook(
  context: Context,
  { directory, stem }: { readonly directory: string; readonly stem: string },
  tests: readonly HarnessTest[],
  { wrapper, wrapped, follows }: Launch,
): Context['env'] {
  // ctest's own search for the program has given its path.
  const starts = tests.flatMap(({ name, words: [program = ''] }, id) => {
    const code = [wrapper, String(id), program].map(quoted).join(' ')
    return wrapped.has(id) ? `set(${quoted(`_mesh_wrapped ${name}`)} ${quoted(code)})\n` : []
  })
  // ctest adds these to the project's own.
  const orders = tests.flatMap(({ name }, id) => {
    const names = follows[id]?.map((one) => tests[one]?.name).join(';')
    return names
      ? `set_tests_properties(${quoted(name)} PROPERTIES DEPENDS ${quoted(names)})\n`
      : []
  })
  // A subdirectory has the hook too, if ctest has run there. Only the outermost one acts.
  const begin = `if(DEFINED _mesh_depth)
  math(EXPR _mesh_depth "\${_mesh_depth} + 1")
  return()
endif()
set(_mesh_depth 0)
${starts.join('')}${ADD_TEST}`
  const end = `if(_mesh_depth)
  math(EXPR _mesh_depth "\${_mesh_depth} - 1")
  return()
endif()
${orders.join('')}unset(ENV{${HOOK_ENV}})
`
  const path = join(directory, 'CTestTestfile.cmake')
  try {
    writeFileSync(`${stem}.begin`, begin)
    writeFileSync(`${stem}.end`, end)
    const text = readFileSync(path)
    const pieces = [Buffer.from(hookOf('begin')), text, Buffer.from(`\n${hookOf('end')}`)]
    if (!text.includes(hookOf('begin'))) replaceFile(context, path, Buffer.concat(pieces))
  } catch (error) {
    throw new UnsupportedHarness(`${path} cannot be changed`, { cause: error })
  }
  return { [HOOK_ENV]: stem }
}
