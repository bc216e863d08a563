/** Decides which variables and files stay on this machine. A crate that needs one is compiled and cached locally. */
import { readFileSync } from 'node:fs'
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Context } from '../../../client/invocation/context.ts'
import type { FileNode } from '../../inputs/file-index.ts'

const SECRET_NAME =
  /^CARGO_REGISTR(?:Y|IES)_|^(?!CARGO_BIN_EXE_).*(?:TOKEN|SECRET|PASSW|CREDENTIAL|KEY$|AUTH(?!ORS?(?:_|$)))/i
const URL_WITH_PASSWORD = /:\/\/[^/\s]*:[^/\s]*@/
const REGISTRY_TOKEN = /^CARGO_REGISTR(?:Y|IES_\w+)_(?:TOKEN|SECRET_KEY)$/
/** A shorter value is a placeholder, and would occur in files by chance. */
const TOKEN_CHARS_MIN = 8
const OF_SYSTEM =
  /^\/(?:usr|lib\w*|(?:nix|gnu)\/store)\/|^\/etc\/ld\.so\.|\.(?:rs|a|so[.\d]*)$|\/(?:Cargo|\.?clippy)\.toml$/
const HIDDEN = /\/\.(?!sqlx\/|gitignore$|gitkeep$)|\/credentials(?:\.toml)?$/

const searched = new BoundedMap<string, boolean>(100_000)

export const registryTokensOf = (env: Context['env']): string[] =>
  Object.entries(env).flatMap(([name, value = '']) =>
    REGISTRY_TOKEN.test(name) && value.length >= TOKEN_CHARS_MIN ? [value] : [],
  )

export const isSecretVariable = (name: string, value: string, tokens: readonly string[]): boolean =>
  SECRET_NAME.test(name) ||
  URL_WITH_PASSWORD.test(value) ||
  tokens.some((one) => value.includes(one))

/** Whether a file may be uploaded: a source or library, or a file below one of `roots` that is not hidden, as `.env` is. */
export const isPublicFile = ({ path }: FileNode, roots: readonly string[]): boolean =>
  OF_SYSTEM.test(path) ||
  roots.some((root) => path.startsWith(`${root}/`) && !HIDDEN.test(path.slice(root.length)))

/** Whether a hashed file has a token in it, which a build script or the `env!` of a dependency may have copied. */
export const containsToken = ({ path, digest }: FileNode, tokens: readonly string[]): boolean =>
  tokens.some((token) => {
    const key = `${digest} ${token}`
    const isFound = searched.get(key) ?? readFileSync(path).includes(token)
    searched.setNewest(key, isFound)
    return isFound
  })
