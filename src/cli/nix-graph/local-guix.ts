/** Queries the user's Guix. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { builtInKeysOf } from '../../nix/caches/upstreams.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import type { LocalNixStore } from './local-nix-store.ts'
import { runTool } from './run-tool.ts'

/** `(row WORDS)` prints a line that stands out from the REPL's own output. */
const PRELUDE = `(use-modules (guix store) (guix base16))
(define (row words) (format #t "~%mesh ~a~%" (string-join words)))`
/** An older Guix cannot ask its daemon. */
const URLS = `(row (or (false-if-exception (substitute-urls store)) %default-substitute-urls))`
const REGISTRATION = `(lambda (path)
  (let ((info (query-path-info store path)))
    (row (cons* path (bytevector->base16-string (path-info-hash info)) (path-info-references info)))))`

export function openLocalGuix(context: Context): LocalNixStore {
  const query = async (expression: string): Promise<string[][]> => {
    const script = `${PRELUDE}\n(with-store store ${expression} (row '("end")))\n`
    const printed = await runTool(context, ['guix', 'repl', '-q', '--type=machine'], {
      input: script,
      isQuiet: true,
    })
    const rows = [...printed.matchAll(/^mesh (.*)$/gm)].map(([, row = '']) => words(row))
    if (rows.pop()?.[0] !== 'end')
      throw new Error(`guix repl printed ${printed.trim().split('\n').at(-1)}`)
    return rows
  }
  return {
    async registrations(paths, options) {
      const listed = paths.map((path) => JSON.stringify(path)).join(' ')
      const valid = `(filter (lambda (path) (valid-path? store path)) '(${listed}))`
      const wanted = options?.withClosure ? `(requisites store ${valid})` : valid
      const rows = await query(`(for-each ${REGISTRATION} ${wanted})`)
      return rows.map(([path = '', narSha256 = '', ...references]) => ({
        path,
        narSha256,
        references,
      }))
    },
    async substituters() {
      const { GUIX_BUILD_OPTIONS: options = '', GUIX_CONFIGURATION_DIRECTORY: etc = '/etc/guix' } =
        context.env
      if (words(options).includes('--no-substitutes')) return { urls: [], keys: [] }
      const given = /--substitute-urls=(\S*)/.exec(options)?.[1]
      const listed = given === undefined ? (await query(URLS)).flat() : words(given)
      const urls = listed.map((url) => url.replace(/\/*$/, '/'))
      // On some systems only root may read the authorized keys.
      const acl = ifAccessible(() => readFileSync(join(etc, 'acl'), 'utf8'))
      const keys =
        acl === undefined ? builtInKeysOf(urls) : (acl.match(/(?<=\(q\s+#)[0-9A-F]{64}/gi) ?? [])
      return { urls, keys }
    },
  }
}

const words = (text: string): string[] => text.split(/\s+/).filter(Boolean)
