/**
 * The declaration of a setting. The flags and variables of `mesh-node`, its help, its JSON schema, the fields of
 * `Config` and the table in docs/configuration.md all derive from these declarations.
 */
import * as z from 'zod'

interface SettingTexts {
  /** The line in `--help`, and the description in the JSON schema. It may end with its own `(default: …)`. */
  readonly help: string
  /** Markdown for the reference table, if that has more to say than `help`. */
  readonly meaning?: string
  /** Markdown for the reference table, if the schema's default does not tell what happens without the setting. */
  readonly defaultText?: string
}

interface Declaration<Schema extends z.ZodType, Fields> extends SettingTexts {
  /** The flag with a placeholder for its value, such as `--quota SIZE`. A switch has no placeholder. */
  readonly flag: `--${string}`
  readonly env: string
  /** Validates the value and supplies its default. An array makes the setting a list, and a boolean a switch. */
  readonly schema: Schema
  /** Set if the daemon applies a new value when it reloads. Otherwise the reload reports that it needs a restart. */
  readonly isLive?: true
  /** Returns the setting's fields of the configuration. Absent if the value is combined with those of other settings. */
  toConfig?(value: z.output<Schema>): Fields
}

interface Declared<Schema extends z.ZodType = z.ZodType, Fields = unknown> {
  readonly declaration: Declaration<Schema, Fields>
}

/** Returns the schema for a key of a section, which carries the rest of the declaration. */
export function setting<Schema extends z.ZodType, Fields = unknown>(
  declaration: Declaration<Schema, Fields>,
): Schema & Declared<Schema, Fields> {
  // `describe` returns a copy, so several settings can share one schema.
  return Object.assign(declaration.schema.describe(declaration.help), { declaration })
}

const isDeclared = (schema: object): schema is Declared => 'declaration' in schema

function declarationsOf({ shape }: z.ZodObject): (readonly [string, Declared['declaration']])[] {
  return Object.entries<object>(shape).flatMap(([key, schema]) =>
    isDeclared(schema) ? [[key, schema.declaration] as const] : [],
  )
}

/** The intersection of the settings' fields. Inferring one parameter from a union of functions intersects their parameters. */
type AllFields<Shape> = {
  [Key in keyof Shape]: (
    fields: Shape[Key] extends { declaration: { toConfig?(value: never): infer Fields } }
      ? Fields
      : unknown,
  ) => void
}[keyof Shape] extends (fields: infer All) => void
  ? All
  : never

type ReadonlyList<Value> = Value extends (infer Item)[] ? readonly Item[] : Value
type ReadonlyFields<Fields> = { readonly [Name in keyof Fields]: ReadonlyList<Fields[Name]> }

/** The fields that the `toConfig` functions of a section return. */
export type FieldsOf<Section extends z.ZodObject> = ReadonlyFields<AllFields<Section['shape']>>

/** Converts the validated values of a section into its fields of the configuration. */
export function fieldsOf<Section extends z.ZodObject>(
  section: Section,
  values: z.output<Section>,
): FieldsOf<Section> {
  const fields = declarationsOf(section).map(([key, declared]) => declared.toConfig?.(values[key]))
  return Object.assign({}, ...fields)
}

/** A setting as the command line, the environment and the documents see it. */
export interface SettingSpec extends SettingTexts {
  readonly section: string
  readonly key: string
  /** The name of the flag, without dashes. */
  readonly flag: string
  readonly env: string
  /** Placeholder for the value in the help text; empty for a switch. */
  readonly value: string
  /** The schema's default, written as the value of the flag; empty if there is none. */
  readonly defaultValue: string
  /** Whether the setting is a list, given as repeated flags or comma-separated. */
  readonly isList: boolean
  /** Whether the setting is a boolean; the bare flag means true. */
  readonly isSwitch: boolean
  /** Whether digits in a flag or variable are read as a number. */
  readonly takesNumber: boolean
  readonly isLive: boolean
}

/** Lists the settings of a section in the order of their declarations. */
export function specsOf(section: string, table: z.ZodObject): SettingSpec[] {
  return declarationsOf(table).map(([key, { flag, schema, isLive = false, ...rest }]) => {
    const [name = '', value = ''] = flag.slice('--'.length).split(' ')
    const types = typesOf(schema)
    return {
      ...rest,
      section,
      key,
      flag: name,
      value,
      defaultValue: schema instanceof z.ZodDefault ? String(schema.def.defaultValue) : '',
      isList: types.includes('array'),
      isSwitch: types.includes('boolean'),
      takesNumber: types.includes('number'),
      isLive,
    }
  })
}

/** Returns the types of the values that a schema accepts, such as `number` and `literal` for a count or "auto". */
function typesOf(schema: z.core.$ZodType): string[] {
  if (schema instanceof z.ZodDefault || schema instanceof z.ZodOptional)
    return typesOf(schema.unwrap())
  if (schema instanceof z.ZodUnion) return schema.options.flatMap(typesOf)
  return schema instanceof z.ZodType ? [schema.type] : []
}
