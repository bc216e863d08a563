/** Tests signature verification of certificates, CA statements and request proofs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import type { Signer } from '../../../src/wire/core/signature.ts'
import { signObject } from '../../../src/wire/core/signed-object.ts'
import {
  Certificate,
  CERTIFICATE_BYTES_MAX,
  verifyCertificateSignature,
  signCertificate,
} from '../../../src/wire/trust/certificate.ts'
import {
  verifyProofSignature,
  PROOF_BYTES_MAX,
  signCallerProof,
} from '../../../src/wire/trust/proof.ts'
import {
  verifyCaStatement,
  signCaStatement,
  CA_STATEMENT_BYTES_MAX,
} from '../../../src/wire/trust/trust-fact.ts'
import { CERTIFICATE, FIRST, MEMBER, PROOF, REVOCATION } from './samples.ts'

interface Kind {
  readonly name: string
  readonly signer: Signer
  readonly bytesMax: number
  readonly sign: (signer: Signer) => Uint8Array
  readonly open: (bytes: Uint8Array) => unknown
}

const KINDS: readonly Kind[] = [
  {
    name: 'certificate',
    signer: FIRST,
    bytesMax: CERTIFICATE_BYTES_MAX,
    sign: (signer) => signCertificate(CERTIFICATE, signer),
    open: verifyCertificateSignature,
  },
  {
    name: 'trust-fact',
    signer: FIRST,
    bytesMax: CA_STATEMENT_BYTES_MAX,
    sign: (signer) => signCaStatement(REVOCATION, signer),
    open: verifyCaStatement,
  },
  {
    name: 'proof',
    signer: MEMBER,
    bytesMax: PROOF_BYTES_MAX,
    sign: (signer) => signCallerProof(PROOF, signer),
    open: verifyProofSignature,
  },
]
const refused = { code: 'MESH0210' }

for (const { name, signer, bytesMax, sign, open } of KINDS) {
  const bytes = sign(signer)

  test(`${name}: any changed byte is rejected`, async () => {
    open(bytes)
    const byte = fc.record({
      at: fc.nat(bytes.byteLength - 1),
      mask: fc.integer({ min: 1, max: 255 }),
    })
    await fc.assert(
      fc.property(byte, ({ at, mask }) => {
        const damaged = bytes.with(at, (bytes[at] ?? 0) ^ mask)
        assert.throws(() => open(damaged), refused)
      }),
    )
  })

  test(`${name}: truncated input and trailing bytes are rejected`, () => {
    for (let length = 0; length < bytes.byteLength; length++)
      assert.throws(() => open(bytes.subarray(0, length)), refused, `${length} bytes`)
    assert.throws(() => open(new Uint8Array([...bytes, 0])), refused)
    assert.throws(() => open(new Uint8Array(bytesMax + 1)), /has \d+ bytes, the limit is \d+$/)
  })

  test(`${name}: a signature by a key other than the named signer is rejected`, () => {
    const other = signer === FIRST ? MEMBER : FIRST
    assert.throws(() => open(sign(other)), {
      ...refused,
      message: new RegExp(`is not signed by ${signer.peerId}$`),
    })
  })

  test(`${name}: is not accepted as another kind of signed object`, () => {
    for (const kind of KINDS)
      if (kind.name !== name) assert.throws(() => kind.open(bytes), refused, kind.name)
  })
}

test('certificate: the same content signed with another domain separation prefix is rejected', () => {
  const signed = signObject(
    {
      what: 'something else',
      context: 'mesh something else v1',
      schema: Certificate,
      signerOf: ({ issuer }) => issuer,
      bytesMax: CERTIFICATE_BYTES_MAX,
    },
    CERTIFICATE,
    FIRST,
  )
  assert.throws(
    () => verifyCertificateSignature(signed),
    /^MeshError: the certificate is not signed by /,
  )
})
