/**
 * Decides which files stay on this machine. A crate that needs one is compiled and cached locally, and its outputs are
 * secrets too. The evidence for that lies beside the outputs, so it lasts as long as they do: rustc's dep-info, which
 * also a build without mesh leaves, and a mark for what dep-info does not show.
 */
import { existsSync, readFileSync, realpathSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { basename, dirname, normalize, resolve } from 'node:path'
import type { Context } from '../../../client/invocation/context.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { FileNode } from '../../inputs/file-index.ts'
import { isSecretVariable } from '../../inputs/secret-values.ts'
import type { RustCommand } from './command.ts'
import { buildScriptOutputOf } from './variables.ts'

const OF_SYSTEM =
  /^\/(?:usr|lib\w*|(?:nix|gnu)\/store)\/|^\/etc\/ld\.so\.|\.(?:rs|a|so[.\d]*)$|\/(?:Cargo|\.?clippy)\.toml$|\/README\.md$/
const HIDDEN = /\/\.(?!sqlx\/|gitignore$|gitkeep$)|\/credentials(?:\.toml)?$/
const SOURCE = /\.rs$|\/README\.md$/
const MARK = '.mesh-secret'

/** Whether each compiled crate was made from a secret, as of the file's last change. */
const verdicts = new WeakMap<
  FileNode,
  { readonly changedAtMs: number; readonly isSecret: boolean }
>()

/** Whether a file may be uploaded when a compile asks for it: a source or library, or a file below one of `roots` that is not hidden. */
export const isPublicFile = (path: string, roots: readonly string[]): boolean =>
  OF_SYSTEM.test(path) ||
  roots.some((root) => path.startsWith(`${root}/`) && !HIDDEN.test(path.slice(root.length)))

/** Whether a file may be uploaded before a compile asks for it. `published` is the directory of a published package. */
export const isPlainSource = (path: string, published: string | undefined): boolean =>
  SOURCE.test(path) || (published !== undefined && path.startsWith(`${published}/`))

/** Whether cargo has unpacked or vendored the package, so that it has none of the user's files. */
export const isPublished = (directory: string): boolean =>
  ['.cargo-ok', '.cargo-checksum.json'].some((name) => existsSync(`${directory}/${name}`))

export const markOutputs = ({ outDirectory, stem }: RustCommand, secret: string): void =>
  writeFileSync(
    `${outDirectory}/${stem}${MARK}`,
    `mesh does not upload this crate, since it was made from ${secret}\n`,
  )

export const unmarkOutputs = ({ outDirectory, stem }: RustCommand): void =>
  rmSync(`${outDirectory}/${stem}${MARK}`, { force: true })

/** Returns a secret of this machine among the variables and paths that a compile has asked for. `known` files are no secrets. */
export function findSecretAmong(
  {
    variables,
    paths,
    roots,
    known,
  }: Readonly<Record<'variables' | 'paths' | 'roots', readonly string[]>> & {
    readonly known: ReadonlySet<string>
  },
  { cwd, env }: Pick<Context, 'cwd' | 'env'>,
): string | undefined {
  return (
    findSecretVariable(variables, env) ??
    paths.find((path) => {
      if (known.has(path)) return false
      const real = ifAccessible(() =>
        realpathSync.native(path.startsWith('/') ? path : `${cwd}/${path}`),
      )
      return (
        real !== undefined &&
        !known.has(real) &&
        !/^\/(?:proc|sys)\//.test(real) &&
        !isPublicFile(real, roots) &&
        statSync(real).isFile()
      )
    })
  )
}

const findSecretVariable = (names: readonly string[], env: Context['env']): string | undefined =>
  names.find((name) => env[name] !== undefined && isSecretVariable(name, env[name]))

/** Returns a dependency or a build script that was made from a secret, or a secret that the build script says it reads. */
export function findInheritedSecret(
  crates: ReadonlySet<FileNode>,
  env: Context['env'],
): string | undefined {
  for (const node of crates) {
    const { changedAtMs, parent, name } = node
    let known = verdicts.get(node)
    if (known?.changedAtMs !== changedAtMs || known.isSecret || node.isRacy) {
      known = {
        changedAtMs,
        isSecret: isMadeFromSecret(`${parent.path}/${name.replaceAll(/^lib|\.\w+$/g, '')}`),
      }
      verdicts.set(node, known)
    }
    if (known.isSecret) return name
  }
  const watched = buildScriptOutputOf(env).match(/(?<=^cargo::?rerun-if-env-changed=).+/gm) ?? []
  const script = buildScriptsOf(env).find(isMadeFromSecret)
  return findSecretVariable(watched, env) ?? (script && basename(script))
}

/** Returns the package's compiled build scripts. They are in `build/NAME-HASH` or `build/NAME/HASH/out`, with another hash than OUT_DIR. */
function buildScriptsOf({ OUT_DIR }: Context['env']): string[] {
  if (OUT_DIR === undefined) return []
  const packageOf = (unit: string): string => basename(unit).replace(/[\da-f]{16}$/, '')
  const [units, own] = [resolve(OUT_DIR, '../..'), packageOf(dirname(OUT_DIR))]
  return readdirOrEmptySync(units)
    .filter((unit) => packageOf(unit) === own)
    .map((unit) => (own === '' ? `${units}/${unit}/out` : `${units}/${unit}`))
    .flatMap((directory) =>
      readdirOrEmptySync(directory).flatMap((name) =>
        /^build_script_.*\.d$/.test(name) ? [`${directory}/${name.slice(0, -2)}`] : [],
      ),
    )
}

/** `stem` is the path of a crate's dep-info, without its extension. */
function isMadeFromSecret(stem: string): boolean {
  if (existsSync(stem + MARK)) return true
  const text = ifAccessible(() => readFileSync(`${stem}.d`, 'utf8')) ?? ''
  const variables = text.matchAll(/^# env-dep:([^=\n]+)=(.*)$/gm)
  if (variables.some(([, name = '', value = '']) => isSecretVariable(name, value))) return true
  // Each source has an empty rule. A relative path starts at the workspace.
  return (text.match(/^[^#\n].*(?=:$)/gm) ?? []).some((spelled) => {
    const path = normalize(spelled.replaceAll('\\ ', ' '))
    if (!path.startsWith('/')) return !isPublicFile(`./${path}`, ['.'])
    if (OF_SYSTEM.test(path)) return false
    const roots = projectsAbove(path)
    return !isPublicFile(path, roots) && !roots.some(isPublished)
  })
}

/** Returns the packages, workspaces and build directories that contain a path. */
function projectsAbove(path: string): string[] {
  const above = dirname(path)
  if (above === '/') return []
  const isProject = ['Cargo.toml', 'CACHEDIR.TAG', '.cargo-lock'].some((name) =>
    existsSync(`${above}/${name}`),
  )
  return [...(isProject ? [above] : []), ...projectsAbove(above)]
}
