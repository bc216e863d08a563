/** The part of late-schemas.ts that runs in a bundle. */

/**
 * Stands for the schema that `make` returns, and has no properties of its own: when the first one is read, the schema is
 * made and becomes its prototype. It is another object than that schema, which `z.toJSONSchema` does not expect.
 */
export function lateSchema(make: () => object): object {
  const made = (): object => Object.setPrototypeOf(late, make())
  const late: object = Object.create(
    new Proxy({}, { get: (_, key) => Reflect.get(made(), key), has: (_, key) => key in made() }),
  )
  return late
}
