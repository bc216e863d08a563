/** Draws Nix derivations with extreme and odd attributes. */
import { hash } from 'node:crypto'

/** Attributes in Nix's syntax, and whether mesh must build a derivation with them whenever Nix does. */
type Oddity = readonly [label: string, attributes: string, isBuilt: boolean]

const listOf = (count: number, item: string): string =>
  `builtins.genList (i: let n = toString i; in ${item}) ${count}`
const outputsOf = (count: number): string => `outputs = ${listOf(count, '"o${n}"')};`
const repeated = (count: number, text: string): string =>
  `builtins.concatStringsSep "" (${listOf(count, `"${text}"`)})`
const graph = (value: string): string => `exportReferencesGraph = ${value};`
const STRUCTURED = '__structuredAttrs = true;'
/** Its closure has a `.drv` file whose output is not built. */
const UNBUILT = '(builtins.unsafeDiscardOutputDependency (mk "unbuilt" { } "exit 1").drvPath)'

/** `between` draws a number, so the sizes lie on both sides of mesh's limits. */
const odditiesOf = (between: (min: number, max: number) => number): readonly Oddity[] => [
  ['65 outputs', outputsOf(65), true],
  ['hundreds of outputs', outputsOf(between(200, 384)), true],
  ['too many outputs', outputsOf(between(385, 450)), false],
  ['outputs with signs', 'outputs = [ "a-b" "1" "c+d" "e.f" "g=h" ];', true],
  ['outputs like methods', 'outputs = [ "constructor" "toString" "PATH" ];', true],
  ['twin outputs', 'outputs = [ "a-b" "a_b" ];', false],
  ['a long output', `outputs = [ "${'o'.repeat(between(65, 90))}" ];`, false],
  ...['__proto__', 'mesh_slot', 'mesh_store_revision', 'mesh_needs_vm'].map((name): Oddity => [
    `the output ${name}`,
    `outputs = [ "${name}" ];`,
    false,
  ]),
  ...['__proto__', 'constructor', '-', '?=', 'n'.repeat(between(101, 115))].map((name): Oddity => [
    `the name ${name}`,
    `name = "${name}";`,
    true,
  ]),
  ['an odd system', 'system = "Odd System-1-2";', false],
  ['a foreign system', 'system = "avr-none";', false],
  ['an odd feature', 'requiredSystemFeatures = [ "Odd/Feature" ];', false],
  ['many features', `requiredSystemFeatures = ${listOf(between(62, 70), '"f${n}"')};`, false],
  ['a repeated feature', `requiredSystemFeatures = ${listOf(70, '"benchmark"')};`, true],
  ['odd variables', '"odd=a" = 1; "odd b" = 2; "" = "odd"; __proto__ = "odd"; "1" = "odd";', true],
  ['a long variable', `odd = ${repeated(between(1000, 13_000), 'ten bytes.')};`, true],
  ['too long a variable', `odd = ${repeated(14_000, 'ten bytes.')};`, false],
  [
    'a large file',
    `passAsFile = [ "big" "absent" ]; big = ${repeated(200_000, 'ten bytes.')};`,
    true,
  ],
  ['bytes', 'odd = builtins.substring 0 1 "é";', false],
  ['escapes', String.raw`odd = "\"\\\n\r\t é 😀";`, true],
  ['many arguments', `more = ${listOf(between(10_001, 12_000), '"/dev/null"')};`, true],
  ['no builder', 'builder = "/no/such";', false],
  ['a long builder', `builder = ${repeated(1000, '/directory')};`, false],
  ['an unknown builtin', 'builder = "builtin:odd";', false],
  ['false JSON', '__json = "{";', false],
  ['structured', `${STRUCTURED} odd = { toString = 1; __proto__ = [ 1.5 null ]; };`, true],
  ['an object as a flag', `${STRUCTURED} enableParallelBuilding.toString = 1;`, true],
  ['deep', `${STRUCTURED} odd = builtins.foldl' (a: _: [ a ]) 1 (${listOf(4000, 'n')});`, false],
  ['a graph', graph('[ "graph" bb ]'), true],
  ['half a graph', graph('[ "graph" ]'), false],
  ['a graph in a directory', graph('[ "a/b" bb ]'), false],
  ['a graph of no input', graph('[ "graph" "/etc" ]'), false],
  ['a graph of a derivation', graph(`[ "graph" ${UNBUILT} ]`), false],
  ['a structured graph of a derivation', STRUCTURED + graph(`{ a = [ ${UNBUILT} ]; }`), false],
  ['a source with a name in Latin-1', 'odd = "${./latin}";', false],
  ['a refused input', 'odd = odd { outputs = [ "a-b" "a_b" ]; };', false],
  ['an input with such a source', 'odd = odd { odd = "${./latin}"; };', false],
  ['a wide input', `odd = (odd { ${outputsOf(66)} }).o65;`, true],
  ['an odd check', 'allowedReferences = [ "odd" ];', false],
  ['no sandbox', '__noChroot = true;', false],
]

export interface OddDerivation {
  readonly labels: readonly string[]
  readonly expression: string
  readonly isBuilt: boolean
}

/** Each output is a digest of the odd variables and files that the builder has got. */
const SCRIPT = String.raw`sum=$({ ${'${bb}'} tr '\0' '\n' < /proc/$$/environ | ${'${bb}'} grep -a odd | ${'${bb}'} sort; ${'${bb}'} cat .attr-* graph || true; } 2>/dev/null | ${'${bb}'} md5sum); for path; do echo $sum > $path; done`

/** A function in Nix's syntax, from attributes to a derivation. `more` has further arguments. */
export const ODD = `odd = given: let all = { name = "drawn"; outputs = [ "out" ]; more = [ ]; } // given; in
  mk all.name (removeAttrs all [ "more" ] // { args = [ "sh" "-c" ''${SCRIPT}'' "sh" ] ++ map placeholder all.outputs ++ all.more; }) "";`

/** Returns each oddity alone, and then `pairs` derivations with two. */
export function drawOddDerivations(seed: string, pairs: number): OddDerivation[] {
  let count = 0
  const between = (min: number, max: number): number =>
    min + (hash('sha256', `${seed} ${count++}`, 'buffer').readUInt32LE() % (max - min + 1))
  const all = odditiesOf(between)
  const some = (): readonly Oddity[] => all.slice(between(0, all.length - 1)).slice(0, 1)
  const drawn = [
    ...all.map((one) => [one]),
    ...Array.from({ length: pairs }, () => [...some(), ...some()]),
  ]
  return drawn.map((oddities, at) => ({
    labels: oddities.map(([label]) => label),
    expression: `odd (${[`name = "d${at}"; number = ${at};`, ...oddities.map(([, text]) => text)].map((text) => `{ ${text} }`).join(' // ')})`,
    isBuilt: oddities.every(([, , isBuilt]) => isBuilt),
  }))
}
