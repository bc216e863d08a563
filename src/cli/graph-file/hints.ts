/** Hints about likely mistakes in a graph. `mesh submit` prints them, and builds the graph as it is written. */
import type { GraphPlan } from './plan.ts'

const SHELL = /(?:^|\/)(?:(?:ba|da|z|k|mk|fi|tc)?sh|busybox)$/
const MAKEFILE = /^(?:GNUm|M|m)akefile$/

export function graphLintHints({ derivations }: GraphPlan): string[] {
  return derivations.flatMap(({ name, builder, args, env, inputs, outputs, variants }) => {
    const hints: string[] = []
    const variables = [...outputs, ...Object.keys(inputs)]
    const arg = args.find((word) =>
      variables.some((one) => word === `$${one}` || word === `\${${one}}`),
    )
    if (arg !== undefined && !SHELL.test(builder))
      hints.push(
        `${name}: ${builder} gets the argument ${arg} as it is written, since only a shell expands variables: builder = "sh", args = ["-c", "${builder} … ${arg}"]`,
      )
    for (const one of [{ env, inputs: {} }, ...variants])
      for (const [key, value] of Object.entries(one.env)) {
        const used = [...value.matchAll(/\$\{?(\w+)/g)]
          .map(([, variable = '']) => variable)
          .find((variable) => variables.includes(variable) || Object.hasOwn(one.inputs, variable))
        if (used !== undefined)
          hints.push(
            `${name}: the variable ${key} has $${used} as it is written, since nothing expands variables in env: write /build/${outputs.includes(used) ? 'out' : 'in'}/${used}`,
          )
      }
    // Find a makefile input that is not exposed in the working directory; if it were, `args` would name it.
    const makefile = Object.keys(inputs).find((one) => MAKEFILE.test(one) && !args.includes(one))
    if (
      makefile !== undefined &&
      [builder, ...args].some((word) => /(?:^|[\s/])make\b(?!.*\s-f)/.test(word))
    )
      hints.push(
        `${name}: make does not find the input ${makefile}, which is at $${makefile} alone: placed = true puts it at ./${makefile}`,
      )
    return hints
  })
}
