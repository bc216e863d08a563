/** A stock nginx that serves a directory, as the baseline of transfer benchmarks. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { run, until } from '../../scripts/cluster.ts'
import { freePort } from '../../scripts/free-port.ts'

/** nginx's temporary directories. Relocating them lets it run without root or an installation. */
const TEMPORARY = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi']

const SELF_SIGNED =
  'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench'
const WEBDAV = 'dav_methods PUT; create_full_put_path on; client_max_body_size 0;'
const PROXY_CACHE = `location / {
  proxy_pass http://origin; proxy_http_version 1.1; proxy_set_header Connection "";
  proxy_cache blobs; proxy_cache_valid 200 1d; proxy_cache_lock on;
}`

/** Returns the path of nginx, or undefined if it is not installed. */
export async function findNginx(): Promise<string | undefined> {
  const { code, stdout } = await run('/bin/sh', ['-c', 'PATH=$PATH:/usr/sbin command -v nginx'])
  return code === 0 ? stdout.trim() : undefined
}

export interface Nginx extends AsyncDisposable {
  readonly url: string
}

/** Starts nginx and waits until it responds. The served `directory` must be world-readable. */
export async function startNginx(options: {
  readonly program: string
  readonly directory: string
  /** Directory for the configuration and logs. */
  readonly scratch: string
  readonly address?: string
  /** Takes uploads by WebDAV. */
  readonly isWritable?: boolean
  /** Serves as a `proxy_cache` of this `HOST:PORT`, with `directory` as its cache. */
  readonly upstream?: string
  /** Serves HTTPS, with a self-signed certificate. */
  readonly hasTls?: boolean
  /** Command prefix, for example to enter a network namespace. */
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
  const [zone, location] =
    options.upstream === undefined
      ? ['', options.isWritable === true ? WEBDAV : '']
      : [
          `upstream origin { server ${options.upstream}; keepalive 64; }
          proxy_cache_path ${directory} levels=2 keys_zone=blobs:64m use_temp_path=off inactive=1d;`,
          PROXY_CACHE,
        ]
  await writeFile(
    join(scratch, 'nginx.conf'),
    `daemon off; pid ${scratch}/nginx.pid; user root;
    events {}
    http {
      access_log off; sendfile on; keepalive_requests 100000;
      ${TEMPORARY.map((what) => `${what}_temp_path ${scratch}/temporary;`).join(' ')}
      ${zone}
      server { listen ${address}:${port}${tls}; root ${directory}; ${location} }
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
