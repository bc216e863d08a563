/** A stock nginx that serves a directory: the peer of the benches that move bytes. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { run, until } from '../scripts/cluster.ts'
import { freePort } from '../scripts/free-port.ts'

/** Its modules keep bodies in these; under its own directory it needs neither root nor an installation. */
const TEMPORARY = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi']

const SELF_SIGNED =
  'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench'
const WEBDAV = 'dav_methods PUT; create_full_put_path on; client_max_body_size 0;'

/** Undefined where it is not installed. */
export async function findNginx(): Promise<string | undefined> {
  const { code, stdout } = await run('/bin/sh', ['-c', 'PATH=$PATH:/usr/sbin command -v nginx'])
  return code === 0 ? stdout.trim() : undefined
}

export interface Nginx extends AsyncDisposable {
  readonly url: string
}

/** Resolves when it answers. `directory` is what it serves, and must be readable for everybody. */
export async function startNginx(options: {
  readonly program: string
  readonly directory: string
  /** For its configuration and its logs. */
  readonly scratch: string
  readonly address?: string
  /** Takes uploads by WebDAV. */
  readonly isWritable?: boolean
  /** Serves HTTPS, with a self-signed certificate. */
  readonly hasTls?: boolean
  /** Makes the command after it run elsewhere. */
  readonly within?: readonly string[]
}): Promise<Nginx> {
  const {
    program,
    directory,
    scratch,
    address = '127.0.0.1',
    within = [],
    hasTls = false,
  } = options
  const port = await freePort()
  await mkdir(scratch, { recursive: true })
  const pem = join(scratch, 'server.pem')
  if (hasTls) await run('/bin/sh', ['-c', `${SELF_SIGNED} -keyout "$0" -out "$0"`, pem])
  const tls = hasTls
    ? ` ssl; ssl_protocols TLSv1.3; ssl_certificate ${pem}; ssl_certificate_key ${pem}`
    : ''
  await writeFile(
    join(scratch, 'nginx.conf'),
    `daemon off; pid ${scratch}/nginx.pid; user root;
    events {}
    http {
      access_log off; sendfile on; keepalive_requests 100000;
      ${TEMPORARY.map((what) => `${what}_temp_path ${scratch}/temporary;`).join(' ')}
      server { listen ${address}:${port}${tls}; root ${directory}; ${options.isWritable === true ? WEBDAV : ''} }
    }\n`,
  )
  const [command = program, ...args] = [
    ...within,
    ...[program, '-c', join(scratch, 'nginx.conf'), '-p', scratch, '-e', `${scratch}/error.log`],
  ]
  const server = spawn(command, args, { stdio: 'ignore' })
  const exited = once(server, 'exit')
  const url = `${hasTls ? 'https' : 'http'}://${address}:${port}`
  const [probe, ...probeArgs] = [...within, 'curl', '-sk', '-o', '/dev/null', url]
  await until('nginx', async () => ((await run(probe, probeArgs)).code === 0 ? true : undefined))
  return {
    url,
    async [Symbol.asyncDispose]() {
      server.kill('SIGTERM')
      await exited
    },
  }
}
