/**
 * Implements Guix's `builtin:git-download` as two jobs. The first runs a worker's git in the sandbox, since the submitter
 * chooses its server. The second verifies the checkout's hash, and makes it a store object.
 */
import { CHECKOUT_INPUT_NAME, DEFAULT_NEEDS, type Derivation } from '../../wire/jobs/derivation.ts'
import type { NixDerivation } from '../derivations/derivation-text.ts'

/** Not every server sends a commit by its id, and none by an abbreviated one. */
const SCRIPT = `case $commit in -*) echo "$commit is not a commit" >&2; exit 1;; esac
git init -q "$out"
cd "$out"
git remote add -- origin "$url"
if git fetch --depth 1 -- origin "$commit"; then commit=FETCH_HEAD; else git fetch --tags origin; fi
git checkout -q "$commit" --
[ "$recursive" != '#t' ] || git submodule update --init --recursive
find . -name .git -prune -exec rm -rf {} +`

/** Returns the jobs of a derivation: `build`, after the job that makes its checkout if it needs one. */
export function withGitCheckout(
  { builder, env, outputs }: NixDerivation,
  build: Derivation,
): Derivation[] {
  if (builder !== 'builtin:git-download') return [build]
  const variables = new Map(env)
  const variable = (name: string): string =>
    Buffer.from(variables.get(name) ?? '', 'latin1').toString()
  const checkout: Derivation = {
    name: `${build.name}.clone`,
    builder: '/bin/sh',
    args: ['-euc', SCRIPT],
    env: {
      // Guix writes the URL as a Scheme string.
      url: variable('url').replaceAll(/^"|"$|\\(.)/g, '$1'),
      commit: variable('commit'),
      recursive: variable('recursive?'),
      // With the hash in the job's key, a tag that has moved is fetched again when the package gets its new hash.
      hash: outputs[0]?.hash ?? '',
    },
    inputs: {},
    outputs: ['out'],
    system: 'any',
    hosts: [],
    variants: [],
    network: true,
    sealed: true,
    tools: ['git'],
    needs: DEFAULT_NEEDS,
    run: build.run,
  }
  const input = { kind: 'output', derivation: checkout.name, output: 'out' } as const
  return [checkout, { ...build, inputs: { ...build.inputs, [CHECKOUT_INPUT_NAME]: input } }]
}
