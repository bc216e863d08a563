/** Which compiler a program is, and whether an object was made by the same one: compilers write their names into objects. */
import { execFile } from 'node:child_process'
import { readFileSync, statSync } from 'node:fs'
import { resolve } from 'node:path'
import { promisify } from 'node:util'
import { remember } from '../../base/oldest.ts'
import { findProgram, interpreterOf } from '../../io/fs/find-program.ts'
import { sha256 } from '../../wire/digest.ts'
import type { Context } from '../invocation/context.ts'

/** Its assembler or its libraries may be replaced while a warm process lives. */
const FRESH_MS = 60_000
const KNOWN_MAX = 32

export interface Compiler {
  /** `(Debian 12.2.0-14) 12.2.0` of gcc, `Debian clang version 14.0.6` of clang. */
  readonly name: string
  /** The sha256 of the program, and of the assembler that gcc runs. A wrapper has the name of what it wraps. */
  readonly digests: readonly string[]
}

const known = new Map<string, { readonly compiler: Compiler; readonly atMs: number }>()

export async function compilerOf({ clock, cwd, env }: Context, program: string): Promise<Compiler> {
  const path = pathOf(program, { cwd, env })
  const key = `${path}\0${statSync(path).ctimeMs}\0${env['PATH']}`
  const nowMs = clock.nowMs()
  const before = known.get(key)
  if (before !== undefined && nowMs - before.atMs < FRESH_MS) return before.compiler
  const ask = async (option: string): Promise<string> => {
    const settings = { cwd, env: { ...env, LC_ALL: 'C' } }
    return (await promisify(execFile)(program, [option], settings)).stdout.split('\n')[0] ?? ''
  }
  const line = await ask('--version')
  const isClang = line.includes('clang')
  const programs = isClang ? [program] : [program, await ask('-print-prog-name=as')]
  const compiler = {
    name: isClang ? line : line.slice(Math.max(0, line.indexOf('('))),
    digests: programs.map((one) => sha256(readFileSync(pathOf(one, { cwd, env })))),
  }
  remember(known, key, { compiler, atMs: nowMs }, KNOWN_MAX)
  return compiler
}

export const EXIT_OTHER_COMPILER = 125

/** Shell text that ends a build whose compiler, `$1`, is not this one. */
export function checkOf({ digests }: Compiler): string {
  const programs = ['"$1"', '"$("$1" -print-prog-name=as)"'].slice(0, digests.length)
  const paths = programs.map((program) => `"$(command -v ${program})"`).join(' ')
  return `case $(sha256sum ${paths}) in *${digests.join('*')}*) ;; *) exit ${EXIT_OTHER_COMPILER};; esac; `
}

/** Where builds look for a program that has no path. */
const BUILD_PATH = /^(?:\/usr)?\/bin\//

const pathOf = (program: string, { cwd, env }: Pick<Context, 'cwd' | 'env'>): string =>
  findProgram(program, { path: env['PATH'] ?? '/usr/bin:/bin', cwd })

/** The word by which a build in an image calls this compiler: its path, unless the name is enough. */
export function nameInImage(program: string, context: Pick<Context, 'cwd' | 'env'>): string {
  if (program.includes('/')) return resolve(context.cwd, program)
  const path = pathOf(program, context)
  return BUILD_PATH.test(path) ? program : path
}

/**
 * Whether a compiler is a script of somebody's own. It may add options, which the program of that name on another machine
 * does not. The scripts of packages are the same everywhere.
 */
export function isOwnScript(program: string, context: Pick<Context, 'cwd' | 'env'>): boolean {
  const path = pathOf(program, context)
  return !BUILD_PATH.test(path) && interpreterOf(path) !== undefined
}

/** Also an object that does not say who made it, as the bitcode of `clang -flto`. */
export function isMadeBy(object: Buffer, compiler: string): boolean {
  return object.includes(compiler) || !/GCC: \(|clang version /.test(object.toString('latin1'))
}
