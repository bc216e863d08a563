/** Lists a derivation's inputs. Has no imports, since the dashboard uses it too. */

interface Uses<I, L> {
  readonly inputs: Readonly<Record<string, I>>
  readonly image?: readonly L[] | undefined
}

/** A derivation in any of its forms, with inputs of the type `I` and with layers and kernels of the type `L`. */
export interface DerivationWithInputs<I, L = I> extends Uses<I, L> {
  readonly variants: readonly Uses<I, L>[]
  readonly vm?: { readonly kernel?: L | undefined } | undefined
}

/** Returns the inputs of all variants, including image layers and the kernel. */
export function inputsOf<I, L = I>(derivation: DerivationWithInputs<I, L>): (I | L)[] {
  const all: (I | L)[] = []
  for (const { inputs, image = [] } of [derivation, ...derivation.variants]) {
    for (const input of Object.values(inputs)) all.push(input)
    for (const layer of image) all.push(layer)
  }
  const kernel = derivation.vm?.kernel
  if (kernel !== undefined) all.push(kernel)
  return all
}

/** Returns the derivation with each of those replaced. */
export function mapInputs<I, D extends DerivationWithInputs<I>>(
  derivation: D & DerivationWithInputs<I>,
  replace: (input: I) => I,
): D {
  const mapped = <U extends Uses<I, I>>(uses: U): U => ({
    ...uses,
    inputs: Object.fromEntries(
      Object.entries(uses.inputs).map(([name, input]) => [name, replace(input)]),
    ),
    ...(uses.image && { image: uses.image.map(replace) }),
  })
  const { vm, variants } = derivation
  return {
    ...mapped(derivation),
    variants: variants.map(mapped),
    ...(vm?.kernel !== undefined && { vm: { ...vm, kernel: replace(vm.kernel) } }),
  }
}
