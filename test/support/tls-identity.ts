/** TLS keys for the sample signers. */
import { mkdtempDisposable } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { systemClock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { openTlsIdentity, type TlsIdentity } from '../../src/node/blobs/tls-identity.ts'
import { signerOf } from '../wire/samples.ts'

export async function tlsIdentityOf(name: string): Promise<TlsIdentity> {
  await using directory = await mkdtempDisposable(join(tmpdir(), 'mesh-tls-'))
  const deps = { clock: systemClock(), random: systemRandom() }
  return await openTlsIdentity(deps, { directory: directory.path, peerId: signerOf(name).peerId })
}
