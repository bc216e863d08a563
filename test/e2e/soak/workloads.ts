/** The builds of the soak test. Each makes new outputs of a given total size, and checks what it gets. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { Bazel } from '../bazel/bazel.ts'
import { CacheClient } from '../caches/cache-client.ts'
import { lastBuild, succeeds } from '../compiles.ts'
import { until } from '../meshes.ts'
import type { Farm } from './farm.ts'

const STEPS = [0, 1, 2, 3]

/** Compiles `count` objects that contain `seed`, without the local cache, and returns the outcomes. */
export async function make(
  { desk }: Farm,
  directory: string,
  { seed, count, bytes }: { seed: number; count: number; bytes: number },
) {
  const names = Array.from({ length: count }, (_, at) => `s${at}`)
  mkdirSync(directory, { recursive: true })
  for (const name of names)
    writeFileSync(
      join(directory, `${name}.c`),
      `#include <stdio.h>\nchar ${name}[${Math.floor(bytes / count)}] = "${name} of ${seed}.";\n`,
    )
  writeFileSync(join(directory, 'Makefile'), `all: ${names.map((name) => `${name}.o`).join(' ')}\n`)
  const place = { directory, env: { ...desk.env, MESH_CC_CACHE_SIZE: '0' } }
  const { stderr } = await succeeds(place, 'rm -f *.o; mesh make -sj')
  for (const name of names)
    assert(readFileSync(join(directory, `${name}.o`)).includes(`${name} of ${seed}.`))
  return { ...(await lastBuild(place)).counts, stderr }
}

/** Builds a chain of directories, each of which becomes an input tree. */
export async function graph({ desk }: Farm, bytes: number): Promise<void> {
  const source = randomBytes(Math.floor(bytes / (STEPS.length + 1)))
  desk.write('source/data', source)
  const steps = STEPS.map(
    (at) => `[derivation.s${at}]
builder = "/bin/sh"
args = ["-c", "mkdir $out; (cat $in/data; echo ${at}) > $out/data"]
inputs.in = ${at === 0 ? '{ path = "source" }' : `{ output = "s${at - 1}" }`}
`,
  )
  desk.write('graph.mesh.toml', `mesh = 1\n${steps.join('')}`)
  const { code, stderr } = await desk.mesh('submit', 'graph.mesh.toml', '-A', 's3')
  assert.equal(code, 0, stderr)
  const expected = Buffer.concat([source, Buffer.from('0\n1\n2\n3\n')])
  assert.equal(sha256(readFileSync(join(desk.directory, 'result/s3/data'))), sha256(expected))
}

/** Bazel does not download the intermediate outputs, and they cannot be reproduced. */
export async function bazelBuild(bazel: Bazel, seed: number, bytes: number): Promise<void> {
  const each = Math.floor(bytes / STEPS.length)
  const rules = STEPS.map(
    (at) =>
      `genrule(name = "r${at}", outs = ["${at}.bin"], cmd = "head -c ${each} /dev/urandom > $@ # ${seed}")\n`,
  )
  const sources = JSON.stringify(STEPS.map((at) => `${at}.bin`))
  const last = `genrule(name = "sum", srcs = ${sources}, outs = ["sum.txt"], cmd = "echo ${seed} $$(cat $(SRCS) | wc -c) > $@")\n`
  bazel.write('soak/BUILD', rules.join('') + last)
  const { code, text } = await bazel.build('--remote_download_toplevel', '//soak:sum')
  assert.equal(code, 0, text)
  assert.equal(
    readFileSync(join(bazel.directory, 'bazel-bin/soak/sum.txt'), 'utf8'),
    `${seed} ${each * STEPS.length}\n`,
  )
}

/** Retries only while the root is offline or starting, since it may have been killed. */
export async function namedCache({ nodes }: Farm, seed: number, bytes: number): Promise<void> {
  const client = new CacheClient(nodes.root.file.http)
  const send = (...args: Parameters<CacheClient['send']>) =>
    until('the root', async () => {
      const answer = await client.send(...args).catch(() => undefined)
      return answer?.status === 503 ? undefined : answer
    })
  for (const at of STEPS) {
    const value = randomBytes(Math.floor(bytes / STEPS.length))
    assert.equal((await send('PUT', `${seed}-${at}`, value)).status, 200)
    assert.equal(sha256((await send('GET', `${seed}-${at}`)).body), sha256(value))
  }
}
