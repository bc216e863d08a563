/** Real Rust projects with Debian's crates as their registry, from scripts/rust-projects.sh. */
import { cpSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { RUST_PROJECTS } from './needs.ts'

const configOf = (vendor: string): string => `source.crates-io.replace-with = "debian"
source.debian.directory = "${RUST_PROJECTS}/${vendor}"
net.offline = true
`

export function useDebianCrates(directory: string, vendor = 'vendor'): void {
  mkdirSync(join(directory, '.cargo'), { recursive: true })
  writeFileSync(join(directory, '.cargo/config.toml'), configOf(vendor))
}

export function checkOutRipgrep(directory: string): void {
  cpSync(join(RUST_PROJECTS, 'ripgrep'), directory, { recursive: true })
  useDebianCrates(directory)
}
