/** Changes to the text of packages in a bundle. Each spares a start some work that has no use here. */
import { readFile } from 'node:fs/promises'
import type { Plugin } from 'esbuild'

interface Patch {
  readonly file: RegExp
  readonly from: RegExp
  readonly to: string
}

const NOISE_CRYPTO = /\/libp2p-noise\/dist\/src\/crypto\/index\.js$/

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
    file: NOISE_CRYPTO,
    from: /^import \{ digest \} from '@chainsafe\/as-sha256';/gm,
    to: 'const digest = (data) => nodeCrypto.hashSHA256(data);',
  },
  // Its cipher in WebAssembly is not needed before the first connection.
  {
    file: NOISE_CRYPTO,
    from: /^import .* from ('@chainsafe\/as-chacha20poly1305');([^]*)^const ctx = .*\nconst asImpl = .*/gm,
    to: '$2let asImpl; const newImpl = ({ ChaCha20Poly1305, newInstance } = require($1)) => new ChaCha20Poly1305(newInstance());',
  },
  { file: NOISE_CRYPTO, from: /\basImpl\./g, to: '(asImpl ??= newImpl()).' },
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
    for (const [file, patches] of Map.groupBy(PATCHES, (patch) => patch.file))
      hooks.onLoad({ filter: file }, async ({ path }) => {
        let contents = await readFile(path, 'utf8')
        for (const { from, to } of patches) {
          if (contents.search(from) < 0) throw new Error(`${path} has no ${from.source}`)
          contents = contents.replaceAll(from, to)
        }
        return { contents }
      })
  },
}
