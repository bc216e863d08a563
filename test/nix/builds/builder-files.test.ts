/** The host variables that Nix builders receive. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { builderInvocationOf } from '../../../src/nix/builds/builder-files.ts'
import type { NixDerivation } from '../../../src/nix/derivations/derivation-text.ts'

const PATH = '/nix/store/qr9jjilsw13hka8ypvkj0vyjf49yyx7q-source.tar.gz'
const PROXIES = { http_proxy: 'http://proxy.example:3128', no_proxy: '.example' }

function variablesOf(hash: string, attributes: Readonly<Record<string, string>>) {
  const derivation: NixDerivation = {
    outputs: [{ name: 'out', path: PATH, algorithm: hash === '' ? '' : 'sha256', hash }],
    inputDerivations: [],
    inputSources: [],
    system: 'x86_64-linux',
    builder: '/nix/store/x/bin/bash',
    args: [],
    env: Object.entries(attributes),
  }
  const surroundings = {
    inputs: new Map(),
    nixStore: '/nix/store',
    cores: 1,
    impureEnv: PROXIES,
  } as const
  return builderInvocationOf(derivation, surroundings).env
}

test('builder files: a fixed-output build gets the proxy variables it requests, and no other host variable', () => {
  process.env['NIX_TOKEN'] = 'secret'
  const asked = 'http_proxy ftp_proxy NIX_TOKEN'
  const structured = JSON.stringify({ impureEnvVars: asked.split(' ') })
  for (const attributes of [{ impureEnvVars: asked }, { __json: structured }]) {
    const { http_proxy, no_proxy, ftp_proxy, NIX_TOKEN } = variablesOf('ab'.repeat(32), attributes)
    assert.deepEqual(
      { http_proxy, no_proxy, ftp_proxy, NIX_TOKEN },
      { http_proxy: PROXIES.http_proxy, no_proxy: undefined, ftp_proxy: '', NIX_TOKEN: '' },
    )
  }
  assert.equal(variablesOf('ab'.repeat(32), { impureEnvVars: 'toString' })['toString'], '')
  delete process.env['NIX_TOKEN']
  assert.equal(variablesOf('', { impureEnvVars: asked })['http_proxy'], undefined)
})
