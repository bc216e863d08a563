/** Reads a bucket's access key from a file in `~/.aws/credentials` format, or from a file of shell variables. */
import { readFile } from 'node:fs/promises'
import { MeshError, messageOf } from '../../base/errors.ts'
import type { S3Credentials } from '../../store/bucket/s3-client.ts'

/** Returns the credentials of the first profile in the file. Throws MESH0511. */
export async function readKeyFile(path: string): Promise<S3Credentials> {
  const text = await readFile(path, 'utf8').catch((error: unknown) => {
    throw new MeshError('MESH0511', `--bucket-key-file cannot be read: ${messageOf(error)}`)
  })
  const profile = text.split(/^\s*\[.*\]\s*$/m).find((section) => /^[^#;\n]*=/m.test(section)) ?? ''
  const valueOf = (name: string): string | undefined =>
    new RegExp(`^[ \\t]*(?:export +)?${name}[ \\t]*=[ \\t]*["']?([!#-&(-~]+)`, 'im').exec(
      profile,
    )?.[1]
  const accessKeyId = valueOf('aws_access_key_id')
  const secretAccessKey = valueOf('aws_secret_access_key')
  const sessionToken = valueOf('aws_session_token')
  if (accessKeyId === undefined || secretAccessKey === undefined)
    throw new MeshError(
      'MESH0511',
      `${path} needs the lines aws_access_key_id = … and aws_secret_access_key = …`,
    )
  return { accessKeyId, secretAccessKey, ...(sessionToken === undefined ? {} : { sessionToken }) }
}
