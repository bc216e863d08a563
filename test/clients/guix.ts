/** Unmodified Guix: workers without Guix build its derivations, and Guix substitutes the results. */
import assert from 'node:assert/strict'
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openMesh, submitted } from '../e2e/meshes.ts'
import { Userland } from './userland.ts'

/** Runs the daemon for as long as the rest of the script. */
const withDaemon = (options: string, script: string): string => `
guix-daemon --build-users-group=guixbuild ${options} >/dev/null 2>&1 & daemon=$!
trap 'kill $daemon' EXIT
while ! [ -S /var/guix/daemon-socket/socket ]; do sleep 0.1; done
${script}`

test('guix: a derivation is built by a worker without Guix, and fetched by guix', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const desk = mesh.desk(node)
  const busybox = join(mesh.directory, 'bb')
  mkdirSync(join(busybox, 'bin'), { recursive: true })
  copyFileSync('/bin/busybox', join(busybox, 'bin/busybox'))
  copyFileSync(join(import.meta.dirname, 'graph.scm'), join(mesh.directory, 'graph.scm'))
  const guix = new Userland(mesh.directory)
  const graph = `guix repl ${mesh.directory}/graph.scm`
  const made = await guix.run(withDaemon('--no-substitutes', graph), { BUSYBOX: busybox })
  assert.equal(made.code, 0, made.stderr)
  const [derivation = '', output = ''] = made.stdout.trim().split('\n')
  const told = submitted(
    await desk.mesh('submit', guix.stores + derivation, '--json', '--progress', 'quiet'),
  )
  assert.equal(told.jobs.failed, 0)

  const key = join(mesh.directory, 'key')
  writeFileSync(key, await (await fetch(`${node.file.http}/guix/public-key`)).text())
  const urls = `--substitute-urls=${node.file.http}/guix`
  // Guix accepts only substitutes signed by an authorized key.
  const refused = await guix.run(withDaemon(urls, `guix build ${output}`))
  assert.doesNotMatch(refused.stderr, /downloading/)
  const authorize = `guix archive --generate-key 2>/dev/null; guix archive --authorize < ${key}`
  const fetched = await guix.run(
    withDaemon(
      urls,
      `${authorize}; guix gc -D ${output}; guix build ${output}; guix gc --verify=contents`,
    ),
  )
  assert.equal(fetched.code, 0, fetched.stderr)
  assert.match(fetched.stderr, /downloading from http.*\/guix\/nar\//)

  // A local Guix build produces the same result.
  const fetchedEnv = readFileSync(join(guix.stores, output, 'env'), 'utf8')
  const build = `guix gc -D ${output} >/dev/null; BUILD=1 ${graph}`
  const built = await guix.run(withDaemon('--no-substitutes', build), { BUSYBOX: busybox })
  assert.equal(built.code, 0, built.stderr)
  assert.equal(readFileSync(join(guix.stores, output, 'env'), 'utf8'), fetchedEnv)
})
