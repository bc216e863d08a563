/** `mesh login` and `mesh logout`: membership in a mesh without a local daemon. */
import { hostname } from 'node:os'
import { MeshError } from '../../base/errors.ts'
import { decodeTextOrThrow } from '../../base/text.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { NodeName } from '../../wire/core/names.ts'
import { SEED_BYTES } from '../../wire/core/signature.ts'
import { verifyCertificateSignature } from '../../wire/trust/certificate.ts'
import { decodeJoinToken } from '../../wire/trust/join-token.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import { shortId } from '../../wire/trust/short-id.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { findSocket } from '../../client/remote/find-socket.ts'
import { loginPath, readLogin, removeLogin, writeLogin } from '../../client/remote/login-file.ts'
import { joinByToken } from '../../client/remote/member.ts'
import { userName } from '../../client/invocation/user-name.ts'

const TOKEN_BYTES_MAX = 4096

export async function login(context: Context, args: Arguments): Promise<number> {
  const [given = '-'] = args.operands
  const text = given === '-' ? await askToken(context) : given
  const token = decodeJoinToken(text)
  if (!hasPermission(token.roles, 'submit'))
    throw new MeshError('MESH0603', `this token is for a machine: ${token.roles.join(', ')}`, {
      hints: ['there: mesh-node join TOKEN', 'for people: mesh token create --role client'],
    })
  const name = args.parsed('name', nameOf, 'a name of A-Z a-z 0-9 _ . -') ?? ownName()
  const seed = new Uint8Array(context.random.bytes(SEED_BYTES))
  const made = await joinByToken(context, token, { seed, name })
  await writeLogin(context.env, made)
  const says = verifyCertificateSignature(made.certificate)
  const { mesh, roles, notAfterWallMs } = says
  const expiresAt = new Date(notAfterWallMs).toISOString()
  if (args.flag('json')) {
    const view = { v: 1, mesh: shortId(mesh), url: made.url, name: says.name, roles, expiresAt }
    await printJson(context.stdout, view)
  } else
    await printLines(context.stderr, [
      `mesh ${shortId(mesh)} at ${made.url}: identity proved (pinned key matches)`,
      `logged in as ${roles.join(', ')} "${says.name}"`,
      ...(says.name === name ? [] : takenLines(name, says.name)),
      ...((await isNodeHere(context, args))
        ? [
            'note: commands use the local node first; to use the node of the login:',
            `  export MESH_NODE=${made.url}`,
          ]
        : []),
      `next: mesh status`,
    ])
  return 0
}

const isNodeHere = (context: Context, args: Arguments): Promise<boolean> =>
  findSocket(context, args).then(
    () => true,
    () => false,
  )

/** Explains that the name was taken. Each login is a separate user, even if one person created both. */
const takenLines = (wanted: string, name: string): string[] => [
  `note: the name "${wanted}" is taken, and "${name}" is another user: the requests of "${wanted}" are not yours`,
  `  where the login of "${wanted}" is lost, an operator frees the name: mesh nodes revoke ${wanted}, then mesh nodes forget ${wanted}`,
]

async function askToken({ stdin, stderr }: Context): Promise<string> {
  if (!stdin.isTTY) return decodeTextOrThrow(await collectBytes(stdin, TOKEN_BYTES_MAX), 'stdin')
  await stderr.write('The token that "mesh token create --role client" printed: ')
  const { createInterface } = await import('node:readline')
  const lines = createInterface({ input: stdin })
  try {
    for await (const line of lines) return line
    return ''
  } finally {
    lines.close()
  }
}

export async function logout(context: Context, args: Arguments): Promise<number> {
  const path = loginPath(context.env)
  const was = await readLogin(context.env)
  await removeLogin(context.env)
  if (args.flag('json')) await printJson(context.stdout, { v: 1, loggedOut: was !== undefined })
  else
    await printLines(context.stderr, [
      was === undefined ? `there was no login in ${path}` : `logged out of ${was.url}`,
    ])
  return 0
}

const nameOf = (text: string): string | undefined => NodeName.safeParse(text).data

/** Returns the default member name: the user name, or `root-HOST` for root. Invalid characters become `-`. */
function ownName(): string {
  const user = userName()
  const name = user === 'root' ? `root-${hostname()}` : user
  return nameOf(name.replaceAll(/[^\w.-]/g, '-')) ?? 'client'
}
