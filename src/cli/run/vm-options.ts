/** The flags of `mesh run` that ask for a virtual machine. */
import { MeshError } from '../../base/errors.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import type { Client } from '../../client/api/client.ts'
import { resolveOrPullImage } from '../../client/submit/obtain-image.ts'
import type { Arguments } from '../../client/invocation/command.ts'

/** Returns the VM settings, or undefined without `--isolation vm`. Throws MESH0002, or MESH0601 for an unknown kernel. */
export async function parseVmOptions(
  client: Client,
  args: Arguments,
  system: string,
): Promise<Derivation['vm']> {
  const isVm = args.parsed(
    'isolation',
    (text) => text === 'vm' || undefined,
    'vm; --image and --unsealed choose the others',
  )
  const [isRoot, name] = [args.flag('root'), args.text('kernel')]
  if (isVm === undefined) {
    if (!isRoot && name === undefined) return undefined
    throw new MeshError('MESH0002', `${isRoot ? '--root' : '--kernel'} needs a virtual machine`, {
      hints: ['add --isolation vm'],
    })
  }
  if (args.flag('unsealed'))
    throw new MeshError(
      'MESH0002',
      '--isolation vm is always hermetic, which contradicts --unsealed',
    )
  if (name === undefined) return { isRoot }
  const { digest, size } = await resolveOrPullImage(client, name, { system })
  return { isRoot, kernel: { kind: 'entry', entry: { kind: 'dir', digest, size } } }
}
