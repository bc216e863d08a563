/** Components that the list of caches and the page of a cache share. */
import { hitPercent } from '../../views/cache-traffic.ts'
import type { Traffic } from '../../wire/caches/caches.ts'
import { Meter } from './basics.tsx'

export function HitRate({ traffic, of }: { readonly traffic: Traffic; readonly of: string }) {
  const percent = hitPercent(traffic)
  if (percent === null) return <span class="dim">no lookups</span>
  return (
    <span class="amount">
      <span class="wide">
        <Meter value={percent} max={100} label={`Hit rate of ${of}`} />
      </span>
      {percent} %
    </span>
  )
}

/** Shows setup instructions for a cache. Without `name`, they start with creating one. */
export function CacheSetupInstructions({ name }: { readonly name?: string }) {
  const cache = name ?? 'main'
  return (
    <ol class="steps">
      {name === undefined && (
        <li>
          Create one: <code>mesh cache create {cache}</code>
        </li>
      )}
      <li>
        Make a token that writes, for CI:{' '}
        <code>mesh token pass --cache {cache} --write --name ci</code>
      </li>
      <li>
        Print the settings for bazel, ccache, sccache, gradle, turbo, nx or go:{' '}
        <code>mesh cache setup TOOL {cache} --write</code>
      </li>
    </ol>
  )
}
