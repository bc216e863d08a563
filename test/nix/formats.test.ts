/** Tests that the text formats of Nix and Guix are parsed and printed byte for byte. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { DerivationHashes } from '../../src/nix/derivations/derivation-hash.ts'
import {
  parseDerivation,
  printDerivation,
  type NixDerivation,
} from '../../src/nix/derivations/derivation-text.ts'
import { GuixSigner, verifyGuixSignature } from '../../src/nix/caches/guix-signature.ts'
import { parseHash } from '../../src/nix/encoding/hash-text.ts'
import { decodeNix32, encodeNix32 } from '../../src/nix/encoding/nix32.ts'
import {
  fingerprintOf,
  isSigned,
  parseNarInfo,
  printNarInfo,
  signText,
} from '../../src/nix/caches/narinfo.ts'
import { sha256 } from '../../src/wire/core/digest.ts'

const VECTORS = join(import.meta.dirname, 'vectors')
const derivations = new Map(
  readdirSync(join(VECTORS, 'drv')).map((name) => [
    `/nix/store/${name}`,
    readFileSync(join(VECTORS, 'drv', name), 'latin1'),
  ]),
)

test('nix32: bytes survive a round trip, and invalid text is rejected', () => {
  const bytes = Buffer.from(sha256('hello'), 'hex')
  const text = encodeNix32(bytes)
  assert.equal(text.length, 52)
  assert.deepEqual(Buffer.from(decodeNix32(text, 32) ?? []), bytes)
  assert.equal(decodeNix32(`z${text.slice(1)}`, 32), undefined, 'bits beyond the last byte')
  assert.equal(decodeNix32(text.replace(/.$/, 'e'), 32), undefined, 'a letter that is no digit')
  assert.equal(decodeNix32(text, 20), undefined, 'another length')
})

test('hashes are parsed in nix32, hex and SRI notation', () => {
  const hex = sha256('hello')
  const bytes = Buffer.from(hex, 'hex')
  for (const text of [
    `sha256:${encodeNix32(bytes)}`,
    `sha256:${hex}`,
    `sha256-${bytes.toString('base64')}`,
    `sha256:${hex.toUpperCase()}`,
  ])
    assert.deepEqual(parseHash(text), { algorithm: 'sha256', hex }, text)
  assert.deepEqual(parseHash(hex, 'sha256'), { algorithm: 'sha256', hex })
  for (const text of [hex, 'sha256:', 'sha3:00', `sha256:${hex}0`])
    assert.equal(parseHash(text), undefined)
})

test('a derivation is read and printed byte for byte', () => {
  assert.equal(derivations.size, 20)
  for (const [path, text] of derivations)
    assert.equal(printDerivation(parseDerivation(text, path)), text, path)
  const odd = 'Derive([("out","/nix/store/x","","")],[],[],"s","b",["\\t\\n\\r\\"\\\\\xff"],[])'
  const read = parseDerivation(odd, 'odd')
  assert.deepEqual(read.args, ['\t\n\r"\\\xff'])
  assert.equal(printDerivation(read), odd)
})

test('a malformed derivation is rejected with the position of the error', () => {
  const refused: [string, RegExp][] = [
    ['', /at byte 0 is "", expected is "Derive\("/],
    ['Derive([],[],[],"s","b",[],[]', /expected is "\)"/],
    ['Derive([],[],[],"s","b",[],[])x', /expected is the end/],
    ['Derive([],[],["a,', /expected is the end of a string/],
    ['DrvWithVersion("xp-dyn-drv",', /dynamic derivations/],
  ]
  for (const [text, message] of refused)
    assert.throws(() => parseDerivation(text, 'file.drv'), message)
})

test('the computed store paths of derivations and outputs match those of Nix', () => {
  const expected = JSON.parse(readFileSync(join(VECTORS, 'expected-outputs.json'), 'utf8'))
  const hashes = new DerivationHashes()
  const added = new Map<string, NixDerivation>()
  const add = (path: string): void => {
    if (added.has(path)) return
    const text = derivations.get(path) ?? ''
    const derivation = parseDerivation(text, path)
    added.set(path, derivation)
    for (const [input] of derivation.inputDerivations) add(input)
    hashes.add(path, derivation, text)
    // `hashes.add` has verified the output paths.
    for (const { name, path: output } of derivation.outputs)
      assert.equal(output, expected[path.slice('/nix/store/'.length)][name], `${path} ${name}`)
  }
  for (const path of derivations.keys()) add(path)
  const merged = [...derivations.keys()].filter((path) => path.endsWith('-merge.drv'))
  assert.equal(merged.length, 2)
  assert.equal(new Set(merged.map((path) => added.get(path)?.outputs[0]?.path)).size, 1)
})

test('a derivation whose content does not match its path is rejected', () => {
  const [path = '', text = ''] =
    [...derivations].find(([name]) => name.endsWith('-src.txt.drv')) ?? []
  const hashes = new DerivationHashes()
  const changed = text.replace('"builder"', '"builde2"')
  assert.notEqual(changed, text)
  assert.throws(() => hashes.add(path, parseDerivation(changed, path), changed), {
    code: 'MESH0203',
  })
})

test('narinfo signatures match those of Nix', () => {
  const secret = readFileSync(join(VECTORS, 'secret.key'), 'utf8')
  const known = readFileSync(join(VECTORS, 'public.key'), 'utf8')
  for (const name of readdirSync(join(VECTORS, 'narinfo')).filter((each) =>
    each.endsWith('.narinfo'),
  )) {
    const info = parseNarInfo(readFileSync(join(VECTORS, 'narinfo', name), 'utf8'))
    assert(info)
    const fingerprint = readFileSync(join(VECTORS, 'narinfo', `${name}.fingerprint`), 'utf8').trim()
    assert.equal(fingerprintOf(info), fingerprint)
    assert.equal(signText(fingerprint, secret), info.signatures.at(-1))
    assert.equal(isSigned(info, [known]), true)
    assert.equal(isSigned({ ...info, references: [] }, [known]), info.references.length === 0)
    assert.deepEqual(parseNarInfo(printNarInfo(info)), info)
  }
})

test('narinfo parsing handles CRLF, unknown fields, defaults and several signatures', () => {
  const hash = 'sha256:1qi7qd378qa9xl74z4scs1xh9xmmk6jcl9ldyj6n7ax8pg2lcr17'
  const path = '/nix/store/8ajmb8c7is67rp94r0z0nnsq4y5g77hg-x'
  const info = parseNarInfo(
    `StorePath: ${path}\r\nURL: nar/x.nar?hash=1\r\nNarHash: ${hash}\r\nNarSize: 5\r\nReferences: \r\nNew: y\r\nSig: a:b\r\nSig: c:d\r\n`,
  )
  assert(info)
  assert.equal(info.compression, 'bzip2')
  assert.equal(info.url, 'nar/x.nar?hash=1')
  assert.deepEqual(info.references, [])
  assert.deepEqual(info.signatures, ['a:b', 'c:d'])
  assert.equal(parseNarInfo(`StorePath: ${path}\nNarHash: ${hash}\nNarSize: 5\n`), undefined)
})

test('of several archives, a narinfo yields one whose compression is known and preferred', () => {
  const choose = (...names: string[]): string | undefined =>
    parseNarInfo(
      `StorePath: /gnu/store/8ajmb8c7is67rp94r0z0nnsq4y5g77hg-x\nNarHash: sha256:${'0'.repeat(52)}\nNarSize: 5\n` +
        names.map((name) => `URL: nar/${name}\nCompression: ${name}\n`).join(''),
    )?.url
  assert.deepEqual(
    [choose('lzip', 'zstd', 'gzip'), choose('lz4', 'xz'), choose('future', 'lz4')],
    ['nar/zstd', 'nar/xz', 'nar/lz4'],
  )
})

test('a Guix narinfo signature identifies its key and covers only the preceding lines', () => {
  const text = readFileSync(join(VECTORS, 'guix/narinfo.txt'), 'utf8')
  const key = '8d156f295d24b0d9a86fa5741a840ff2d24f60f7b6c4134814ad55625971b394'
  assert.equal(verifyGuixSignature(text), key)
  assert.equal(verifyGuixSignature(`${text}URL: nar/elsewhere\n`), key)
  assert.equal(verifyGuixSignature(text.replace('NarSize: 2600', 'NarSize: 2601')), undefined)
  assert.equal(verifyGuixSignature('StorePath: x\n'), undefined)
  const signer = new GuixSigner('node', Buffer.alloc(32, 7))
  const own = 'StorePath: x\nNarSize: 5\n'
  assert.equal(
    verifyGuixSignature(`${own}${signer.line(own)}\nURL: y\n`),
    /q #([0-9A-F]+)#/.exec(signer.publicKey)?.[1]?.toLowerCase(),
  )
})
