/** Which keys of Nix and Guix vouch for a store object. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { ed25519 } from '@noble/curves/ed25519.js'
import { GuixSigner } from '../../../src/nix/caches/guix-signature.ts'
import {
  fingerprintOf,
  printNarInfo,
  publicKeyFromSecret,
  signText,
  type NarInfo,
} from '../../../src/nix/caches/narinfo.ts'
import { guixSignedPartOf, UpstreamKeys } from '../../../src/nix/caches/upstream-keys.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

const INFO: NarInfo = {
  path: `/gnu/store/${'a'.repeat(32)}-hello`,
  nar: { sha256: sha256('archive'), sizeBytes: 120 },
  references: [`/gnu/store/${'b'.repeat(32)}-libc`],
  url: 'nar/hello',
  compression: 'none',
  signatures: [],
}
const CHANGES: readonly Partial<NarInfo>[] = [
  { path: `${INFO.path}-other` },
  { nar: { ...INFO.nar, sha256: sha256('other') } },
  { nar: { ...INFO.nar, sizeBytes: 121 } },
  { references: [] },
]

function nixKeyOf(name: string, fill: number) {
  const seed = Buffer.alloc(32, fill)
  const secret = `${name}:${Buffer.concat([seed, ed25519.getPublicKey(seed)]).toString('base64')}`
  return { key: publicKeyFromSecret(secret), signature: signText(fingerprintOf(INFO), secret) }
}

const guix = new GuixSigner('ci', Buffer.alloc(32, 1))
const GUIX_KEY = /#(\w+)#/.exec(guix.publicKey)?.[1] ?? ''
const signedBy = (signer: GuixSigner, text: string): string => `${text}${signer.line(text)}`
const guixSignersOf = (text: string, change: Partial<NarInfo> = {}) =>
  new UpstreamKeys([GUIX_KEY]).signersOf({
    ...INFO,
    ...change,
    guixSigned: Buffer.from(text).toString('base64'),
  })

test('upstream keys: only those of Guix ignore case', () => {
  const keys = new UpstreamKeys(['AB', 'ab', 'Cache:AB'])
  assert.deepEqual(keys.all, ['ab', 'Cache:AB'])
  assert.deepEqual([keys.hasAnyOf(['cd', 'ab']), keys.hasAnyOf(['cache:ab'])], [true, false])
})

test('upstream keys: a signature of Nix covers the path, hash, size and references', async () => {
  const [one, two, silent] = [nixKeyOf('one', 1), nixKeyOf('two', 2), nixKeyOf('silent', 3)]
  const keys = new UpstreamKeys([one.key, silent.key, two.key])
  const signed = { ...INFO, signatures: [two.signature, one.signature] }
  assert.deepEqual(await keys.signersOf(signed), [one.key, two.key])
  for (const change of CHANGES) assert.deepEqual(await keys.signersOf({ ...signed, ...change }), [])
  const signatures = [nixKeyOf('one', 4).signature, 'two:', 'two:AAAA']
  assert.deepEqual(await keys.signersOf({ ...INFO, signatures }), [])
})

test('upstream keys: a signature of Guix counts for its own fields and a trusted key', async () => {
  const text = signedBy(guix, printNarInfo(INFO))
  assert.deepEqual(await guixSignersOf(text), [GUIX_KEY.toLowerCase()])
  for (const change of CHANGES) {
    assert.deepEqual(await guixSignersOf(text, change), [])
    const edited = `${printNarInfo({ ...INFO, ...change })}${guix.line(printNarInfo(INFO))}`
    assert.deepEqual(await guixSignersOf(edited, change), [])
  }
  const stranger = new GuixSigner('ci', Buffer.alloc(32, 2))
  assert.deepEqual(await guixSignersOf(signedBy(stranger, printNarInfo(INFO))), [])
})

test('upstream keys: a field after the signature of Guix is not signed', async () => {
  const lines = printNarInfo(INFO).split(/(?<=\n)/)
  for (const field of ['StorePath', 'NarHash', 'NarSize', 'References']) {
    const { covered = [], rest = [] } = Object.groupBy(lines, (line) =>
      line.startsWith(field) ? 'rest' : 'covered',
    )
    assert.deepEqual(
      await guixSignersOf(`${signedBy(guix, covered.join(''))}\n${rest.join('')}`),
      [],
      field,
    )
  }
})

test('upstream keys: the signed part of a narinfo ends with its signature', () => {
  assert.equal(guixSignedPartOf('A: 1\nSignature: 1;x;y\nURL: z\n'), btoa('A: 1\nSignature: 1;x;y'))
  assert.equal(guixSignedPartOf('A: 1\nSig: x\n'), undefined)
})
