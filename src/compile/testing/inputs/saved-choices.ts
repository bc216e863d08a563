/** Remembers for each project which variables the user has chosen to send with its tests, or to drop. */
import { mkdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import * as z from 'zod'
import type { Context } from '../../../client/invocation/context.ts'
import { loginPath } from '../../../client/remote/login-file.ts'
import { sha256 } from '../../../wire/core/digest.ts'
import { replaceFile } from '../../local/replace-file.ts'
import { VariableChoices } from './user-variables.ts'

const ChoicesFile = z.object({ sourceDirectory: z.string(), variables: VariableChoices })

/** The file is among the user's settings, because a checkout must not choose what its tests get. */
export class SavedChoices {
  readonly path: string
  readonly #context: Context
  readonly #sourceDirectory: string

  constructor(context: Context, sourceDirectory: string) {
    const name = `${sha256(sourceDirectory).slice(-16)}.json`
    this.path = join(dirname(loginPath(context.env)), 'test-variables', name)
    this.#context = context
    this.#sourceDirectory = sourceDirectory
  }

  /** A damaged file counts as no choice. */
  read(): VariableChoices {
    try {
      return ChoicesFile.parse(JSON.parse(readFileSync(this.path, 'utf8'))).variables
    } catch {
      return {}
    }
  }

  /** Returns whether the file could be written. */
  write(variables: VariableChoices): boolean {
    const text = JSON.stringify({ sourceDirectory: this.#sourceDirectory, variables }, null, 2)
    try {
      mkdirSync(dirname(this.path), { recursive: true, mode: 0o700 })
      replaceFile(this.#context, this.path, Buffer.from(`${text}\n`), 0o600)
      return true
    } catch {
      return false
    }
  }
}
