/** Changes to the text of packages in a bundle. Each spares a start some work that has no use here. */
import { readFile } from 'node:fs/promises'
import type { Plugin } from 'esbuild'

interface Patch {
  readonly file: RegExp
  readonly from: RegExp
  readonly to: string
}

const PATCHES: readonly Patch[] = [
  // The peer store of libp2p sorts by language where any fixed order serves. Node takes 10 ms to load its collations.
  {
    file: /\/@libp2p\/peer-store\/.*\/(?:to-peer-pb|dedupe-addresses)\.js$/,
    from: /return (.+)\.localeCompare\((.+)\);/g,
    to: 'return ($1 > $2) - ($1 < $2);',
  },
  // Pino asks for its callers in order to find transports, and the logs here have none. V8 takes 7 ms to count the lines.
  { file: /\/pino\/pino\.js$/, from: /\bcaller\(\), /g, to: '[], ' },
  // The curves try whether there are random numbers. Node has them, and takes 4 ms to load its Web Crypto.
  {
    file: /\/@noble\/curves\/abstract\/curve\.js$/,
    from: /\bfunction probeRandomBytes\(randomBytes, length\) \{/g,
    to: '$& return randomBytes;',
  },
  // Noise hashes with Node, and would still start a second hash in WebAssembly.
  {
    file: /\/libp2p-noise\/dist\/src\/crypto\/index\.js$/,
    from: /^import \{ digest \} from '@chainsafe\/as-sha256';/gm,
    to: 'const digest = (data) => nodeCrypto.hashSHA256(data);',
  },
  // Fastify gets no JSON schemas here, and no injected requests. Their packages are a tenth of the script.
  {
    file: /\/fastify\/(?:fastify|lib\/schema-controller)\.js$/,
    from: /\brequire\('(?:@fastify\/[\w-]+-compiler|light-my-request)'\)/g,
    to: 'undefined',
  },
]

/** The bundle fails where a new version of a package no longer has the text. */
export const packagePatches: Plugin = {
  name: 'package patches',
  setup(hooks) {
    for (const { file, from, to } of PATCHES)
      hooks.onLoad({ filter: file }, async ({ path }) => {
        const text = await readFile(path, 'utf8')
        const contents = text.replaceAll(from, to)
        if (contents === text) throw new Error(`${path} has no ${from.source}`)
        return { contents }
      })
  },
}
