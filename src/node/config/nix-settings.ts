/** The `[nix]` configuration section: upstream binary caches, and the key that signs store objects. */
import * as z from 'zod'
import { withSlash } from './config-values.ts'
import { ADDRESSES_MAX, HttpUrl, Path, Switch, written } from './setting-schemas.ts'
import { setting } from './setting.ts'

export const NixSettings = z.strictObject({
  upstreams: setting({
    flag: '--upstream URL',
    env: 'MESH_UPSTREAM',
    schema: z.array(HttpUrl).max(ADDRESSES_MAX).default([]),
    help: 'upstream binary cache of Nix or Guix',
    meaning: 'upstream binary caches of Nix and Guix ([nix.md](nix.md))',
  }),
  keys: setting({
    flag: '--upstream-key KEY',
    env: 'MESH_UPSTREAM_KEY',
    schema: z
      .array(
        written(
          (text) => /^(?:[^:\s]+:[\w+/]{43}=|[0-9A-Fa-f]{64})$/.test(text),
          'a public key of Nix such as "cache.example-1:…=", or the 64 hex digits of one of Guix',
        ),
      )
      .max(ADDRESSES_MAX)
      .default([]),
    help: "public key of such a cache; the public caches' keys are built in",
    meaning: 'public keys that such caches sign with',
    defaultText: 'those of the public caches',
  }),
  'strict-upstreams': setting({
    flag: '--strict-upstreams',
    env: 'MESH_STRICT_UPSTREAMS',
    schema: Switch.default(false),
    help: 'give Nix and Guix an error, not a miss, if such a cache fails',
    meaning:
      'give Nix and Guix an error, not a miss, if such a cache [fails](nix.md#when-a-cache-fails)',
  }),
  'secret-key-file': setting({
    flag: '--nix-secret-key FILE',
    env: 'MESH_NIX_SECRET_KEY',
    schema: Path.optional(),
    help: 'secret key of Nix to sign objects with, for all nodes that have it',
    meaning: 'a key for signing store objects, which several nodes can share',
    defaultText: 'that of the node',
    toConfig: (nixSecretKeyFile) => ({ nixSecretKeyFile }),
  }),
})

export interface UpstreamConfig {
  /** Base URLs, with trailing slashes. */
  readonly urls: readonly string[]
  readonly keys: readonly string[]
  readonly isStrict: boolean
}

export function upstreamConfigOf(settings: z.infer<typeof NixSettings>): UpstreamConfig {
  const { upstreams, keys, 'strict-upstreams': isStrict } = settings
  return { urls: upstreams.map(withSlash), keys, isStrict }
}
