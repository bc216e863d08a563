/** Asks the user's Nix or Guix at which mirrors its built-in downloads would look for a file by its hash. */
import { hasCode, messageOf } from '../../base/errors.ts'
import type { Context } from '../../client/invocation/context.ts'
import { fixedOutput } from '../../nix/derivations/derivation-hash.ts'
import {
  hashedMirrorUrls,
  isPublicMirror,
  type Download,
} from '../../nix/derivations/download-options.ts'
import { nameOf, nixBaseNameOf } from '../../nix/encoding/store-path.ts'
import { readNixSettings } from './local-nix.ts'
import { runTool } from './run-tool.ts'

/**
 * `(report FILE NAME ALGORITHM HASH)` prints a line of URLs. FILE is code from the derivation, so it runs only in the
 * sandbox that Guix has for it. That sandbox works once in a process, and a busy machine can reach its time limit.
 */
const GUIX_PRELUDE = `(use-modules (guix base16))
(define read/safe (@@ (guix scripts perform-download) read/safe))
(define evaluate (@@ (guix scripts perform-download) eval-content-addressed-mirrors))
(define (print-urls file name algorithm hash)
  (let* ((mirrors (evaluate (call-with-input-file file read/safe) name (string->symbol algorithm)
                            (base16-string->bytevector hash)))
         (urls (filter string? (map (lambda (mirror) (mirror)) mirrors))))
    (format #t "urls ~a~%" (string-join (map (lambda (url) (string-delete char-set:whitespace url)) urls)))
    (force-output)))
(define (report . arguments)
  (let retry ((tries 5))
    (force-output)
    (let ((pid (primitive-fork)))
      (when (zero? pid)
        (primitive-_exit (catch #t
                           (lambda () (apply print-urls arguments) 0)
                           (lambda (key . _) (if (eq? key 'limit-exceeded) 2 1)))))
      (let ((code (status:exit-val (cdr (waitpid pid)))))
        (cond ((and (eqv? code 2) (> tries 1)) (retry (- tries 1)))
              ((not (eqv? code 0)) (format #t "failed ~a~%" (if (eqv? code 2) "a limit" "an error"))))))))`

interface MirrorDeps {
  readonly context: Context
  /** The directory that contains the store, or empty. */
  readonly root: string
  readonly warn: (text: string) => void
}

type MirrorUrls = Map<Download, readonly string[]>

/** Returns the URLs of each download for which the tool gives an answer. A tool that is not installed gives none. */
export async function findMirrorUrls(
  deps: MirrorDeps,
  downloads: readonly Download[],
): Promise<MirrorUrls> {
  const builtBy = (builder: string): Download[] =>
    downloads.filter(({ derivation }) => derivation.builder === builder)
  const usable = (url: string): boolean => {
    if (!isPublicMirror(url))
      deps.warn('a mirror with a password or without HTTP is not tried; --netrc gives passwords')
    return isPublicMirror(url)
  }
  try {
    const found = [
      ...(await askNix(deps, builtBy('builtin:fetchurl'))),
      ...(await askGuix(deps, builtBy('builtin:download'))),
    ]
    return new Map(found.map(([download, urls]) => [download, urls.filter(usable)]))
  } catch (error) {
    deps.context.gone?.throwIfAborted()
    if (!hasCode(error, 'ENOENT'))
      deps.warn(`your mirrors of sources are not tried: ${messageOf(error).split('\n').at(-1)}`)
    return new Map()
  }
}

async function askNix({ context }: MirrorDeps, downloads: Download[]): Promise<MirrorUrls> {
  if (downloads.length === 0) return new Map()
  const mirrors = (await readNixSettings(context)).get('hashed-mirrors')?.split(' ')
  if (mirrors === undefined) return new Map()
  return new Map(downloads.map((one) => [one, hashedMirrorUrls(one.derivation, mirrors)]))
}

async function askGuix(
  { context, root, warn }: MirrorDeps,
  downloads: Download[],
): Promise<MirrorUrls> {
  const found: MirrorUrls = new Map()
  const asked: { download: Download; file: string; call: string }[] = []
  for (const download of downloads) {
    const file = new Map(download.derivation.env).get('content-addressed-mirrors')
    const { path = '', algorithm = '', hash = '' } = fixedOutput(download.derivation) ?? {}
    found.set(download, [])
    if (file === undefined || !download.derivation.inputSources.includes(file)) continue
    const args = [root + file, nameOf(nixBaseNameOf(path)), algorithm.replace('r:', ''), hash]
    asked.push({
      download,
      file,
      call: `(report ${args.map((arg) => JSON.stringify(arg)).join(' ')})`,
    })
  }
  if (asked.length === 0) return found
  const printed = await runTool(context, ['guix', 'repl', '-q', '--type=machine'], {
    input: [GUIX_PRELUDE, ...asked.map(({ call }) => call)].join('\n'),
    isQuiet: true,
  })
  const lines = [...printed.matchAll(/^(urls|failed) (.*)$/gm)]
  if (lines.length !== asked.length) throw new Error(`guix repl printed ${printed.trim()}`)
  for (const [at, { download, file }] of asked.entries()) {
    const [, kind, rest = ''] = lines[at] ?? []
    if (kind === 'urls') found.set(download, rest.split(' ').filter(Boolean))
    else
      warn(`the mirrors of ${file} are not tried: your Guix cannot evaluate it, because of ${rest}`)
  }
  return found
}
