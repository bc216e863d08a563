/** Asks git which files of a source directory it does not ignore. Ignored files often hold credentials or private data. */
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { dirname } from 'node:path'
import type { Context } from '../../../client/invocation/context.ts'
import type { FileNode } from '../../inputs/file-index.ts'

const GIT_MS_MAX = 10_000
const LIST_BYTES_MAX = 64 * 1024 * 1024
const LIST = '-c core.fsmonitor=false ls-files -z --cached --others --exclude-standard'.split(' ')
/** A hook of git sets these for its own repository. */
const OF_HOOK = { GIT_DIR: undefined, GIT_WORK_TREE: undefined, GIT_INDEX_FILE: undefined }

const isInRepository = (path: string): boolean =>
  existsSync(`${path}/.git`) || (path !== '/' && isInRepository(dirname(path)))

export class IgnoredFiles {
  readonly #root: string
  readonly #env: Context['env']
  /** For each directory, what its repository does not ignore. Undefined outside a repository. */
  readonly #kept = new Map<string, ReadonlySet<string> | undefined>()

  constructor(root: string, env: Context['env']) {
    this.#root = root
    this.#env = { ...env, ...OF_HOOK }
  }

  /** Takes a file below the root. One that is newer than git's answer counts as ignored, as all do if git fails. */
  has({ path, parent }: FileNode): boolean {
    return this.#keptIn(parent)?.has(path) === false
  }

  #keptIn({ path, parent }: FileNode): ReadonlySet<string> | undefined {
    if (this.#kept.has(path)) return this.#kept.get(path)
    let kept: ReadonlySet<string> | undefined
    if (path.length <= this.#root.length) kept = isInRepository(path) ? this.#ask(path) : undefined
    else {
      kept = this.#keptIn(parent)
      // git lists a submodule or a nested repository as one entry.
      if (kept?.has(path) ?? existsSync(`${path}/.git`)) kept = this.#ask(path)
    }
    this.#kept.set(path, kept)
    return kept
  }

  #ask(cwd: string): Set<string> {
    const limits = { timeout: GIT_MS_MAX, maxBuffer: LIST_BYTES_MAX }
    const { status, stdout } = spawnSync('git', LIST, { cwd, env: this.#env, ...limits })
    const names = status === 0 ? stdout.toString().split('\0').slice(0, -1) : []
    return new Set(names.map((name) => `${cwd}/${name.replace(/\/$/, '')}`))
  }
}
