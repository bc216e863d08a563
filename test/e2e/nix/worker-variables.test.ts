/** A fixed-output builder gets the CA files and mirrors of its worker, and none of its secrets. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { rootCertificates } from 'node:tls'
import { openMesh, submitted } from '../meshes.ts'
import { openNix } from './nix.ts'

const [CERTIFICATE = ''] = rootCertificates
const KEY = '-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n'
const FIXED = `outputHashMode = "flat"; outputHashAlgo = "sha256"; outputHash = "${'0'.repeat(64)}";`
const ASKS =
  'impureEnvVars = [ "NIX_SSL_CERT_FILE" "GOPROXY" "NIX_MIRRORS_gnu" "NIX_MIRRORS_kde" "TOKEN" ];'
const SCRIPT = `''
  file=/etc/ssl/NIX_SSL_CERT_FILE.crt
  [ ! -e $file ] || echo certificates $(\${bb} grep -c BEGIN $file) $(\${bb} sed -n 2p $file)
  \${bb} env | \${bb} grep -E 'SSL|GOPROXY|MIRRORS|TOKEN' | \${bb} grep -v impure | \${bb} sort
  exit 1''`

test("nix: downloads get the worker's CA and mirrors", async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const bundle = join(mesh.directory, 'company.pem')
  writeFileSync(bundle, `${KEY}${CERTIFICATE}\n`, { mode: 0o600 })
  const within = [
    'env',
    `NIX_SSL_CERT_FILE=${bundle}`,
    'GIT_SSL_CAINFO=/not/asked/for',
    'GOPROXY=https://go.example,direct',
    'NIX_MIRRORS_gnu=https://gnu.example/',
    'NIX_MIRRORS_kde=https://ann:secret@kde.example/',
    'TOKEN=secret',
  ]
  const node = await mesh.start({ name: 'one', role: 'root,worker,store', within })
  const drvs = await nix.lines(
    'nix-instantiate',
    '-E',
    `with import ./prelude.nix; [
      (mk "asks" { ${FIXED} ${ASKS} } ${SCRIPT})
      (mk "silent" { ${FIXED} } ${SCRIPT})
      (mk "sealed" { ${ASKS} } ${SCRIPT}) ]`,
  )
  const files = drvs.map((drv) => nix.root + drv)
  const { failures } = submitted(await mesh.desk(node).mesh('submit', '-k', '--json', ...files))
  const logs = failures.map(({ name, logTail }) => [name, logTail.split('\n').filter(Boolean)])
  assert.deepEqual(Object.fromEntries(logs), {
    asks: [
      `certificates 1 ${CERTIFICATE.split('\n')[1]}`,
      'GOPROXY=https://go.example,direct',
      'NIX_MIRRORS_gnu=https://gnu.example/',
      'NIX_MIRRORS_kde=',
      'NIX_SSL_CERT_FILE=/etc/ssl/NIX_SSL_CERT_FILE.crt',
      'TOKEN=',
    ],
    silent: [],
    sealed: [],
  })
  assert.match(readFileSync(`${node.directory}.log`, 'utf8'), /NIX_MIRRORS_kde/)
})
