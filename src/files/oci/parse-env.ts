/** Converts a container image's `Env` to build variables. */
import { MeshError } from '../../base/errors.ts'
import { ImageEnv } from '../../wire/images/images.ts'
import { VariableName } from '../../wire/core/names.ts'

type Env = Record<string, string>

/** Parses `NAME=VALUE` entries. Throws MESH0211 if they exceed the size limit. */
export function parseEnv(entries: readonly string[]): {
  readonly env: Env
  readonly warnings: readonly string[]
} {
  const env: Env = {}
  const warnings: string[] = []
  for (const entry of entries) {
    const [name = '', ...value] = entry.split('=')
    if (value.length > 0 && VariableName.safeParse(name).success) env[name] = value.join('=')
    else
      warnings.push(
        `builds do not get ${JSON.stringify(name)} of the image's Env: it is not a valid variable`,
      )
  }
  const { error } = ImageEnv.safeParse(env)
  if (error !== undefined)
    throw new MeshError('MESH0211', `the Env of the image: ${error.issues[0]?.message}`)
  return { env, warnings }
}
