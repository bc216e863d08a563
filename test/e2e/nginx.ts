/** Debian's nginx with the configurations that we ship, and those of the manual. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { freePort, until } from './meshes.ts'

const CONTRIB = join(import.meta.dirname, '../../contrib/nginx')

interface Nginx extends AsyncDisposable {
  readonly url: string
}

/**
 * Starts nginx with two workers and a file from contrib/nginx. Every key of `replacements` must occur in the file. A
 * free port is filled in automatically.
 */
export async function startNginx(
  directory: string,
  file: string,
  replacements: Readonly<Record<string, string>>,
): Promise<Nginx> {
  const port = await freePort()
  const text = readFileSync(join(CONTRIB, file), 'utf8')
  const all = { 'listen 8080;': `listen 127.0.0.1:${port};`, ...replacements }
  return await runNginx(directory, { text, port, replacements: all })
}

/** contrib/nginx/endpoint.conf before two endpoints, with only its addresses and file names replaced. */
export function balance(
  directory: string,
  options: {
    readonly host?: string
    readonly port: number
    readonly endpoints: readonly [string, string]
    readonly tls: { readonly certificate: string; readonly key: string }
    readonly within?: readonly string[]
  },
): Promise<Nginx> {
  const { host = '127.0.0.1', port, endpoints, tls, within = [] } = options
  return runNginx(directory, {
    text: readFileSync(join(CONTRIB, 'endpoint.conf'), 'utf8'),
    port,
    within,
    replacements: {
      'listen 443': `listen ${host}:${port}`,
      '10.0.0.1:7420': endpoints[0],
      '10.0.0.2:7420': endpoints[1],
      '/etc/ssl/mesh.example.pem': tls.certificate,
      '/etc/ssl/mesh.example.key': tls.key,
      'Host mesh.example': `Host ${host}:${port}`,
    },
  })
}

/** Starts nginx with the given config text, which must listen on `port` of 127.0.0.1. */
export async function runNginx(
  directory: string,
  options: {
    readonly text: string
    /** The command that enters a network namespace. */
    readonly within?: readonly string[]
    readonly port: number
    readonly replacements: Readonly<Record<string, string>>
  },
): Promise<Nginx> {
  const place = mkdtempSync(join(directory, 'nginx-'))
  const { port, within = [] } = options
  let { text } = options
  for (const [from, to] of Object.entries(options.replacements)) {
    assert(text.includes(from), `${from} is not in ${text}`)
    text = text.replaceAll(from, to)
  }
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi']
    .map((kind) => `${kind}_temp_path ${place}/${kind};`)
    .join(' ')
  // gzip on, as a careless main configuration may have it.
  const main = `${process.getuid?.() === 0 ? 'user root;' : ''} worker_processes 2; daemon off;
pid ${place}/pid; error_log stderr; events {}
http { access_log off; gzip on; gzip_types *; gzip_min_length 1; gzip_proxied any; ${temporary}
${text} }
`
  const path = join(place, 'nginx.conf')
  writeFileSync(path, main)
  const [program, ...words] = [...within, 'nginx']
  const nginx = spawn(program, [...words, '-c', path, '-e', 'stderr'], {
    stdio: ['ignore', 'ignore', 'pipe'],
  })
  let errors = ''
  nginx.stderr.setEncoding('utf8').on('data', (more: string) => (errors += more))
  const exited = once(nginx, 'exit')
  await until('nginx to listen', async () => {
    if (nginx.exitCode !== null) throw new Error(`nginx ended: ${errors}`)
    // nginx writes this file after it has opened its ports.
    if (within.length > 0) return existsSync(join(place, 'pid')) || undefined
    return (await accepts(port)) ? true : undefined
  })
  return {
    url: `http://127.0.0.1:${port}`,
    async [Symbol.asyncDispose]() {
      // Not SIGKILL, which would leave its workers.
      nginx.kill('SIGTERM')
      await exited
      rmSync(place, { recursive: true, force: true })
    },
  }
}

function accepts(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1')
    socket.once('connect', () => {
      socket.destroy()
      resolve(true)
    })
    socket.once('error', () => resolve(false))
  })
}
