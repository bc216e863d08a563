/** Debian's docker-registry, with images that umoci makes and skopeo pushes. All registries of a shelf share its storage. */
import assert from 'node:assert/strict'
import { execFile, spawn } from 'node:child_process'
import { sign, X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { request as httpRequest, type IncomingMessage, type ServerResponse } from 'node:http'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { z } from 'zod'
import { sha256 } from '../../src/wire/core/digest.ts'
import { serve, type TestServer } from '../support/http-server.ts'
import { lacks } from '../support/needs.ts'
import { freePort, until } from './meshes.ts'

export const lacksRegistry: string | false = lacks(
  '/bin/busybox',
  'docker-registry',
  'htpasswd',
  'openssl',
  'skopeo',
  'umoci',
)

export const LOGIN = 'robot:open-sesame'
const MANIFEST_TYPE = 'application/vnd.oci.image.manifest.v1+json'
const INDEX_TYPE = 'application/vnd.oci.image.index.v1+json'
const Manifest = z.object({ layers: z.array(z.object({ digest: z.string() })) })

/** The image `base` has busybox and `greet`; its upper layers remove a file and a directory, and replace a directory. */
const BASE = String.raw`
  mkdir -p rootfs/bin rootfs/opt/bin rootfs/data/gone rootfs/data/opaque fresh
  cp /bin/busybox rootfs/bin
  for name in sh env cat ls find sort mkdir cp mv rm ln chmod dirname; do ln -s busybox rootfs/bin/$name; done
  printf '#!/bin/sh\nexec /bin/sh "$@"\n' > rootfs/bin/bash; chmod +x rootfs/bin/bash
  mkdir rootfs/usr; ln -s ../bin rootfs/usr/bin
  printf '#!/bin/sh\necho "$GREETING $(cat /version)"\n' > rootfs/opt/bin/greet; chmod +x rootfs/opt/bin/greet
  echo a > rootfs/data/kept; ln rootfs/data/kept rootfs/data/linked
  touch rootfs/data/file rootfs/data/gone/x rootfs/data/opaque/old fresh/new
  umoci init --layout oci; umoci new --image oci:base
  umoci insert --image oci:base rootfs /
  umoci insert --image oci:base --whiteout /data/file
  umoci insert --image oci:base --whiteout /data/gone
  umoci insert --image oci:base --opaque fresh /data/opaque
  umoci config --image oci:base --config.env PATH=/opt/bin:/bin --config.env GREETING=hello
  htpasswd -Bbc htpasswd ${LOGIN.replace(':', ' ')}
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=registry \
    -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem`

/** Returns true if it handled the request. */
type Fault = (request: IncomingMessage, response: ServerResponse) => boolean

/** A server in front of a registry. */
export interface Front extends TestServer {
  fault: Fault | undefined
}

export class Shelf implements AsyncDisposable {
  readonly directory: string
  /** The certificate of registries with TLS. */
  readonly certificate: string
  readonly #stack = new AsyncDisposableStack()
  #host = ''

  private constructor(directory: string) {
    this.directory = directory
    this.certificate = join(directory, 'cert.pem')
  }

  static async open(directory: string): Promise<Shelf> {
    mkdirSync(directory)
    const shelf = new Shelf(directory)
    await shelf.#sh(BASE)
    shelf.#host = await shelf.#start({})
    return shelf
  }

  /** The registry without TLS and logins. */
  get host(): string {
    return this.#host
  }

  /** Pushes `base` with this text in `/version`, and returns the digest of the manifest. For another architecture it has no programs. */
  async push(
    reference: string,
    version: string,
    { flags = '', architecture = '' }: { flags?: string; architecture?: string } = {},
  ): Promise<string> {
    // In one step, skopeo would replace layers by equal ones of another compression that the registry has.
    await this.#sh(`echo ${version} > version
      umoci insert --image oci:base --tag next version /version
      ${architecture && `umoci insert --image oci:next --whiteout /bin; umoci config --image oci:next --architecture ${architecture}`}
      skopeo --insecure-policy copy -q ${flags} oci:oci:next dir:staged
      skopeo --insecure-policy copy -q --preserve-digests --dest-tls-verify=false --digestfile digest dir:staged docker://${this.#host}/${reference}`)
    return readFileSync(join(this.directory, 'digest'), 'utf8')
  }

  /** Pushes an index of manifests that the repository has, by architecture, and returns its digest. */
  async pushIndex(name: string, tag: string, digests: Record<string, string>): Promise<string> {
    const manifests = Object.entries(digests).map(([architecture, digest]) => ({
      mediaType: MANIFEST_TYPE,
      digest,
      size: readFileSync(this.pathOf(digest)).byteLength,
      platform: { os: 'linux', architecture },
    }))
    const body = JSON.stringify({ schemaVersion: 2, mediaType: INDEX_TYPE, manifests })
    const response = await fetch(`http://${this.#host}/v2/${name}/manifests/${tag}`, {
      method: 'PUT',
      headers: { 'content-type': INDEX_TYPE },
      body,
    })
    assert.equal(response.status, 201, await response.text())
    return `sha256:${sha256(body)}`
  }

  /** The file in which the registries keep a blob or a manifest. */
  pathOf(digest: string): string {
    const hex = digest.replace('sha256:', '')
    const blobs = join(this.directory, 'data/docker/registry/v2/blobs/sha256')
    return join(blobs, hex.slice(0, 2), hex, 'data')
  }

  /** The digests of a manifest's layers, the lowest first. */
  layersOf(digest: string): string[] {
    const { layers } = Manifest.parse(JSON.parse(readFileSync(this.pathOf(digest), 'utf8')))
    return layers.map((layer) => layer.digest)
  }

  /** Starts a registry with TLS that asks for LOGIN, and returns its host. */
  withPasswords(): Promise<string> {
    const path = join(this.directory, 'htpasswd')
    const tls = { certificate: this.certificate, key: join(this.directory, 'key.pem') }
    return this.#start({ auth: { htpasswd: { realm: 'test', path } } }, { tls })
  }

  /** Starts a registry and its token service, which lets everybody read `public/…`, and LOGIN also `team/…`. */
  async withTokens(): Promise<{ readonly host: string; readonly service: TestServer }> {
    const service = this.#stack.use(
      await serve(({ url = '', headers }, response) => {
        const scope = new URL(url, 'http://service').searchParams.get('scope')
        const name = scope?.split(':')[1] ?? ''
        const isKnown = headers.authorization === `Basic ${btoa(LOGIN)}`
        const mayPull = name.startsWith('public/') || (isKnown && name.startsWith('team/'))
        const access = mayPull ? [{ type: 'repository', name, actions: ['pull'] }] : []
        response.end(JSON.stringify({ token: this.#tokenFor(access) }))
      }),
    )
    const realm = `${service.origin}/token`
    const token = { realm, service: 'registry', issuer: 'test', rootcertbundle: this.certificate }
    return { host: await this.#start({ auth: { token } }), service }
  }

  /** Starts a registry that redirects to a server of its files, as those with S3 do. */
  async withRedirects(): Promise<{ readonly host: string; readonly files: TestServer }> {
    const files = this.#stack.use(
      await serve(({ url = '' }, response) =>
        response.end(readFileSync(join(this.directory, 'data', url))),
      ),
    )
    const storage = [{ name: 'redirect', options: { baseurl: files.origin } }]
    return { host: await this.#start({ middleware: { storage } }), files }
  }

  async front(): Promise<Front> {
    const server = await serve((request, response) => {
      if (front.fault?.(request, response) === true) return
      const { url = '', method = 'GET', headers } = request
      httpRequest(`http://${this.#host}${url}`, { method, headers, agent: false }, (answer) =>
        answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers)),
      )
        .once('error', () => response.destroy())
        .end()
    })
    const front: Front = { ...this.#stack.use(server), fault: undefined }
    return front
  }

  #tokenFor(access: readonly object[]): string {
    const x5c = [new X509Certificate(readFileSync(this.certificate)).raw.toString('base64')]
    const exp = Math.floor(Date.now() / 1000) + 600
    const signed = [
      { typ: 'JWT', alg: 'ES256', x5c },
      { iss: 'test', aud: 'registry', exp, access },
    ]
      .map((part) => Buffer.from(JSON.stringify(part)).toString('base64url'))
      .join('.')
    const key = readFileSync(join(this.directory, 'key.pem'))
    const signature = sign('sha256', Buffer.from(signed), { key, dsaEncoding: 'ieee-p1363' })
    return `${signed}.${signature.toString('base64url')}`
  }

  async #start(sections: object, http: object = {}): Promise<string> {
    const port = await freePort()
    const path = join(this.directory, `${port}.yml`)
    const config = {
      version: '0.1',
      log: { accesslog: { disabled: true } },
      storage: { filesystem: { rootdirectory: join(this.directory, 'data') } },
      http: { addr: `127.0.0.1:${port}`, ...http },
      ...sections,
    }
    writeFileSync(path, JSON.stringify(config))
    const child = spawn('docker-registry', ['serve', path], { stdio: ['ignore', 'ignore', 'pipe'] })
    const exited = once(child, 'exit')
    this.#stack.defer(async () => {
      child.kill('SIGKILL')
      await exited
    })
    let log = ''
    child.stderr.setEncoding('utf8').on('data', (more: string) => (log += more))
    await until('the registry to listen', async () => {
      assert.equal(child.exitCode, null, log)
      return log.includes('listening on') ? true : undefined
    })
    return `127.0.0.1:${port}`
  }

  /** With its own home, skopeo reads no logins of the user. */
  async #sh(script: string): Promise<void> {
    const env = { PATH: process.env['PATH'], HOME: this.directory }
    await promisify(execFile)('sh', ['-ec', script], { cwd: this.directory, env })
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync()
  }
}
