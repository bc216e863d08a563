/** The `[http]` configuration section: the node's TCP port for HTTP and HTTPS. */
import * as z from 'zod'
import { isOrigin, parseHostPort, type HostPort } from './config-values.ts'
import { address, checked, Switch, written } from './setting-schemas.ts'
import { setting } from './setting.ts'

export const HttpSettings = z.strictObject({
  listen: setting({
    flag: '--http HOST:PORT|none',
    env: 'MESH_HTTP',
    schema: address(
      (text) => text === 'none' || parseHostPort(text) !== undefined,
      '"none" or HOST:PORT such as ":7420" (all addresses), "127.0.0.1:7420" or "[::1]:0"',
    ).default('127.0.0.1:7420'),
    help: 'listen address for HTTP and HTTPS, or none; :7420 on a build machine that has joined',
    meaning: 'metrics and blobs over TCP, TLS and plain HTTP on one port; `none` serves neither',
    toConfig: (text): { http?: HostPort } =>
      text === 'none' ? {} : { http: checked(parseHostPort(text)) },
  }),
  open: setting({
    flag: '--http-open',
    env: 'MESH_HTTP_OPEN',
    schema: Switch.default(false),
    help: 'allow unauthenticated blob reads at that address',
    meaning: 'anyone who reaches that address can read blobs without a token; see below',
    toConfig: (httpOpen) => ({ httpOpen }),
  }),
  url: setting({
    flag: '--http-url URL',
    env: 'MESH_HTTP_URL',
    schema: written(
      isOrigin,
      'an http or https URL without a path such as "https://mesh.example": the dashboard needs a host name of its own',
    ).optional(),
    help: 'URL of this port behind a proxy or load balancer',
    meaning:
      'URL at which browsers and build tools find the node through a [reverse proxy](dashboard.md#behind-a-reverse-proxy), without a path',
    toConfig: (url) => ({
      /** An origin, without a trailing slash. */
      httpUrl: url && new URL(url).origin,
    }),
  }),
})
