/** Whether this machine refuses the namespaces and mounts of a sandbox, and a way to refuse them to one command. */
import { execFileSync, spawnSync } from 'node:child_process'
import { join } from 'node:path'

let refusal: string | false | undefined

/**
 * Returns the skip reason for a test that needs a sandbox, or false. It asks the kernel through `unshare`, because with
 * mesh's own probe a bug in the sandbox would skip the tests that should find it.
 */
export function lacksSandbox(): string | false {
  if (refusal !== undefined) return refusal
  const user = process.geteuid?.() === 0 ? [] : ['--map-root-user']
  const args = [...user, '--net', '--pid', '--fork', '--mount-proc', 'true']
  const env = { PATH: `/usr/bin:/bin:${process.env['PATH']}` }
  const { status, stderr } = spawnSync('unshare', args, { env, encoding: 'utf8' })
  refusal = status === 1 && `this machine allows no sandbox (${stderr.trim()})`
  return refusal
}

/** Compiles no-namespaces.c into a directory, and returns the path of the program. */
export function compileNoNamespaces(directory: string): string {
  const program = join(directory, 'no-namespaces')
  execFileSync('cc', ['-o', program, join(import.meta.dirname, 'no-namespaces.c')])
  return program
}
