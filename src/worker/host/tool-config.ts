/**
 * Configuration files that a distribution's tools keep outside /usr. Without them the tools fail or, like packaging
 * tools, silently behave differently. Files that may hold passwords or identify the machine are excluded.
 */
import { accessSync, constants } from 'node:fs'
import { readdirOrEmptySync } from '../../io/fs/readdir-or-empty.ts'

/** Entries of /etc that configure common tools, languages, document formats and packaging tools. */
const IN_ETC = [
  /^(?:fonts|mime\.types|papersize|sgml|xml|X11|crypto-policies)$/,
  /^(?:java.*|perl|mono|ocamlfind\.conf.*|octaverc|clang)$/,
  /^(?:asciidoc|ghostscript|groff|ImageMagick.*|texmf|chromium.*|firefox.*)$/,
  /^(?:ld\.so\.conf.*|dpkg|rpm|makepkg\.conf.*)$/,
]
/** Safe entries of directories whose other files may hold passwords, such as Maven's or R's site settings. */
const SAFE_ENTRIES: Readonly<Record<string, RegExp>> = {
  '/etc/maven': /^(?:m2\.conf|logging)$/,
  '/etc/R': /^(?:Makeconf|Renviron|ldpaths|repositories)$/,
  '/etc/ssl': /^openssl\.cnf$/,
  '/etc/pki/tls': /^openssl\.cnf$/,
  '/var/lib': /^(?:dpkg|ghc|ghostscript|texmf)$/,
}
const PHP = '/etc/php'
const OF_PHP = /^(?:cli|mods-available)$/

/** Returns the paths of the tool configuration files that exist here and are readable. */
export function toolConfigPaths(): string[] {
  const paths = readdirOrEmptySync('/etc').filter((name) =>
    IN_ETC.some((names) => names.test(name)),
  )
  const versions = readdirOrEmptySync(PHP).map((version) => [`${PHP}/${version}`, OF_PHP] as const)
  return [
    ...paths.map((name) => `/etc/${name}`),
    ...[...Object.entries(SAFE_ENTRIES), ...versions].flatMap(([directory, names]) =>
      readdirOrEmptySync(directory)
        .filter((name) => names.test(name))
        .map((name) => `${directory}/${name}`),
    ),
  ].filter(isReadable)
}

function isReadable(path: string): boolean {
  try {
    accessSync(path, constants.R_OK)
    return true
  } catch {
    return false
  }
}
