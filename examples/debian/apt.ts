/** Asks apt about an archive. It gets its own configuration and state, so this machine's packages play no part. */
import { execFileSync, spawnSync } from 'node:child_process'
import { hash } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'

interface ArchiveFile {
  readonly url: string
  readonly sha256: string
}

export interface SourcePackage {
  readonly name: string
  readonly version: string
  /** Empty for a package on this machine. */
  readonly files: readonly (ArchiveFile & { readonly name: string })[]
  readonly root: 'plain' | 'debhelper'
  /** The binary packages that it needs beyond its root, or why they cannot be installed. */
  readonly packages: readonly string[]
  readonly problem?: string
  /** The packages of its root that conflict with it, or with its dependencies. */
  readonly removed?: readonly string[]
}

export interface Answers {
  readonly roots: Readonly<
    Record<'essential' | 'indexer' | SourcePackage['root'], readonly string[]>
  >
  readonly binaries: Readonly<Record<string, ArchiveFile & { readonly source: string }>>
  readonly sources: Readonly<Record<string, SourcePackage>>
}

const RESOLVER = join(import.meta.dirname, 'resolve.py')
const ofMachine = (program: string, ...args: string[]): string =>
  execFileSync(program, args, { encoding: 'utf8' })

/** Returns the mirror with this label that this machine's apt uses. */
export const machineMirror = (label: 'Debian' | 'Debian-Security'): string | undefined =>
  /^https?:\S+/m.exec(
    ofMachine('apt-get', 'indextargets', '--format', '$(SITE)', `Label: ${label}`),
  )?.[0]

export class Apt {
  readonly configuration: string
  readonly #lines: readonly string[]
  readonly #state: string

  /** Each line is the end of one of sources.list, such as `URL bookworm main`. Only the first suite has to exist. */
  constructor(
    lines: readonly string[],
    cache = process.env['XDG_CACHE_HOME'] ?? join(homedir(), '.cache'),
  ) {
    this.#lines = lines
    const state = join(cache, 'mesh-debian', hash('sha256', lines.join()).slice(0, 16))
    this.#state = state
    this.configuration = join(state, 'apt.conf')
    for (const name of ['lists', 'apt.conf.d', 'preferences.d'])
      mkdirSync(join(state, name), { recursive: true })
    const proxies =
      ofMachine('apt-config', 'dump').match(/^Acquire::https?::(?:Proxy|Auto).*/gim) ?? []
    const settings = `Dir::Etc "${state}"; Dir::State "${state}"; Dir::Cache "${state}"; Dir::Log "${state}";
      Dir::Etc::trustedparts "/etc/apt/trusted.gpg.d"; Dir::State::status "/dev/null";
      Dir::Etc::netrc "/etc/apt/auth.conf"; Dir::Etc::netrcparts "/etc/apt/auth.conf.d";
      APT::Architectures "${ofMachine('dpkg', '--print-architecture').trim()}"; APT::Install-Recommends "false";
      Acquire::Languages "none"; APT::Sandbox::User "root"; pkgCacheGen::ForceEssential ",";`
    this.#write('apt.conf', [settings, ...proxies].join('\n'))
  }

  /** Downloads the indexes, and checks their signatures with the keys that this machine's apt trusts. */
  update(): void {
    for (const lines = [...this.#lines]; ;) {
      this.#write('sources.list', lines.map((line) => `deb ${line}\ndeb-src ${line}\n`).join(''))
      try {
        this.#run('apt-get', ['-qq', 'update', '--error-on=any'])
        return
      } catch (error) {
        const isAbsent = (line: string): boolean =>
          String(error).includes(`${line.split(' ')[1]} Release' does not have a Release file`)
        const at = lines.findIndex(isAbsent)
        if (at < 1) throw error
        console.log(`there is no suite ${lines.splice(at, 1).join()}`)
      }
    }
  }

  /**
   * Resolves source packages: names, `*` for all, or absolute paths of control files. `profiles` are build profiles,
   * with spaces between them. `depends` has further build dependencies by source package, or by `*` for all. Answers
   * last as long as the index and these two.
   */
  resolve(
    names: readonly string[],
    profiles = '',
    depends: Readonly<Record<string, string>> = {},
  ): Answers {
    const choices = [profiles, JSON.stringify(depends)]
    const indexes = this.#run('apt-get', [
      'indextargets',
      '--format',
      '$(FILENAME) $(REPO_URI) $(IDENTIFIER)',
    ])
      .trim()
      .split('\n')
      .map((line) => /^(.*) (\S+) (\S+)$/.exec(line) ?? [])
      .filter(([, path = '']) => existsSync(path))
    const version = [RESOLVER, ...indexes.map(([, path = '']) => path)]
      .map((path) => hash('sha1', readFileSync(path)))
      .concat(choices)
      .join()
    const file = join(this.#state, 'answers.json')
    type Kept = Answers & { version: string; all?: string[] }
    const read: Kept | undefined = existsSync(file)
      ? JSON.parse(readFileSync(file, 'utf8'))
      : undefined
    let kept = read?.version === version ? read : undefined
    const isAll = names[0] === '*'
    const missing = names.filter((name) =>
      isAll ? !kept?.all : name.startsWith('/') || !kept?.sources[name],
    )
    if (kept === undefined || missing.length > 0) {
      const sources = indexes.flatMap(([, path, url, kind]) =>
        kind === 'Sources' ? [{ path, url }] : [],
      )
      const fresh: Answers = JSON.parse(
        this.#run(
          '/usr/bin/python3',
          [RESOLVER, JSON.stringify(sources), ...choices],
          JSON.stringify(missing),
        ),
      )
      kept = {
        ...kept,
        version,
        roots: fresh.roots,
        ...(isAll && { all: Object.keys(fresh.sources) }),
        binaries: { ...kept?.binaries, ...fresh.binaries },
        sources: { ...kept?.sources, ...fresh.sources },
      }
      this.#write('answers.json', JSON.stringify(kept))
    }
    const asked = new Set(isAll ? kept.all : names)
    return {
      ...kept,
      sources: Object.fromEntries(Object.entries(kept.sources).filter(([name]) => asked.has(name))),
    }
  }

  /** Replaces a file at once, since another submission may be reading it. */
  #write(name: string, text: string): void {
    const path = join(this.#state, name)
    if (existsSync(path) && readFileSync(path, 'utf8') === text) return
    writeFileSync(`${path}.${process.pid}`, text, { mode: 0o600 })
    renameSync(`${path}.${process.pid}`, path)
  }

  /** Runs a program while no other submission uses the indexes. Descriptor 3 shows its progress. */
  #run(program: string, args: readonly string[], input = ''): string {
    const env = { ...process.env, APT_CONFIG: this.configuration, LC_ALL: 'C.UTF-8' }
    const { status, stdout, stderr, error } = spawnSync('flock', [this.#state, program, ...args], {
      env,
      input,
      encoding: 'utf8',
      maxBuffer: 2 ** 29,
      stdio: ['pipe', 'pipe', 'pipe', 2],
    })
    if (status === 0) return stdout
    const hint = /apt_pkg'|execute .*python3/.test(stderr)
      ? '\ninstall the package python3-apt'
      : ''
    throw new Error(`${program} for ${this.#lines[0]}: ${error?.message ?? stderr.trim()}${hint}`)
  }
}
