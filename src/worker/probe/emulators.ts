/**
 * User-mode emulators (qemu-user) and their registration with binfmt_misc.
 *
 * Since Linux 6.7, a user namespace can mount a private binfmt_misc and write `binfmtRegistrationLine(...)` to `register`. Its
 * registrations are invisible outside, and replace the machine's inside. Sources: Linux's
 * Documentation/admin-guide/binfmt-misc.rst, and qemu's scripts/qemu-binfmt-conf.sh.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { findTool } from '../../io/fs/tool-path.ts'
import { PROBE_ELF_TARGETS, type ProbeElfTarget } from './trial-program.ts'

/** The binfmt_misc pattern for one system's executables, and the emulators that can run them. */
export interface QemuBinfmtPattern {
  /** The first 20 bytes of an executable and their bit mask, escaped for `register`: `\x7f\x45…`. */
  readonly magic: string
  readonly mask: string
  /** Names of the emulator programs. The static one is first, because it needs no libraries from the image. */
  readonly programs: readonly string[]
}

const QEMU_NAMES: Readonly<Record<string, string>> = {
  'x86_64-linux': 'x86_64',
  'i686-linux': 'i386',
  'aarch64-linux': 'aarch64',
  'armv7l-linux': 'arm',
  'riscv64-linux': 'riscv64',
  'powerpc64le-linux': 'ppc64le',
  's390x-linux': 's390x',
}

export const QEMU_BINFMT_PATTERNS: ReadonlyMap<string, QemuBinfmtPattern> = new Map(
  [...PROBE_ELF_TARGETS].map(([system, kind]) => {
    const name = QEMU_NAMES[system] ?? system
    const { magic, mask } = headOf(kind)
    return [
      system,
      {
        magic: escaped(magic),
        mask: escaped(mask),
        programs: [`qemu-${name}-static`, `qemu-${name}`],
      },
    ]
  }),
)

/** Returns an ELF header pattern that matches fixed and position-independent executables of any OS ABI. */
function headOf({ bits, isBigEndian, machine }: ProbeElfTarget): { magic: Buffer; mask: Buffer } {
  const magic = Buffer.alloc(20)
  magic.set([0x7f, 0x45, 0x4c, 0x46, bits === 64 ? 2 : 1, isBigEndian ? 2 : 1, 1])
  const mask = Buffer.alloc(20, 0xff)
  mask[7] = 0
  const [type, low] = isBigEndian ? [17, 19] : [16, 18]
  magic[type] = 2
  mask[type] = 0xfe
  magic[low] = machine
  return { magic, mask }
}

function escaped(bytes: Buffer): string {
  return [...bytes].map((byte) => String.raw`\x${byte.toString(16).padStart(2, '0')}`).join('')
}

/**
 * binfmt_misc flags. With `OPF` the kernel opens the program and preserves its argv[0], which needs qemu 6 or newer;
 * `F` alone is for older ones. F opens the emulator at registration, so that it works inside any root.
 */
export const EMULATOR_FLAGS = ['OPF', 'F'] as const
export type EmulatorFlags = (typeof EMULATOR_FLAGS)[number]

/** Returns the line to write to `register`. Throws for an unknown system, or a path with a colon or newline. */
export function binfmtRegistrationLine(
  system: string,
  emulator: { readonly path: string; readonly flags: EmulatorFlags },
): string {
  const format = QEMU_BINFMT_PATTERNS.get(system)
  if (format === undefined) throw new Error(`no format of programs is known for ${system}`)
  if (/[:\n]/.test(emulator.path)) throw new Error(`a path with a colon: ${emulator.path}`)
  return `:mesh-${system}:M::${format.magic}:${format.mask}:${emulator.path}:${emulator.flags}`
}

/** Returns the path of the installed qemu-user emulator for `system`, if any. */
export function findEmulator(system: string, searchPath?: string): string | undefined {
  for (const name of QEMU_BINFMT_PATTERNS.get(system)?.programs ?? []) {
    const path = findTool(name, searchPath)
    if (path !== undefined) return path
  }
  return undefined
}

export interface BinfmtEntry {
  readonly name: string
  readonly interpreter: string
  readonly flags: string
  readonly magic: Buffer
  readonly mask: Buffer
}

/** Maximum number of registrations to read. A machine typically has a few dozen. */
const REGISTRATIONS_MAX = 512

/** Returns the enabled registrations, or undefined if binfmt_misc is not mounted. Tests override `root`. */
export function readBinfmtEntries(root = '/'): BinfmtEntry[] | undefined {
  const directory = join(root, 'proc/sys/fs/binfmt_misc')
  const status = readText(join(directory, 'status'))
  if (status === undefined) return undefined
  if (status.trim() === 'disabled') return []
  const names = ifAccessible(() => readdirSync(directory))
  const found: BinfmtEntry[] = []
  for (const name of (names ?? []).toSorted().slice(0, REGISTRATIONS_MAX)) {
    if (name === 'status' || name === 'register') continue
    const text = readText(join(directory, name))
    if (text === undefined || !text.startsWith('enabled')) continue
    const wordOf = (key: string): string =>
      new RegExp(`^${key}:? (.*)$`, 'm').exec(text)?.[1]?.trim() ?? ''
    const magic = Buffer.from(wordOf('magic'), 'hex')
    const mask = Buffer.from(wordOf('mask'), 'hex')
    if (wordOf('offset') !== '0' || magic.byteLength === 0) continue
    found.push({
      name,
      interpreter: wordOf('interpreter'),
      flags: wordOf('flags'),
      magic,
      mask: mask.byteLength === magic.byteLength ? mask : Buffer.alloc(magic.byteLength, 0xff),
    })
  }
  return found
}

/** Returns the first registration that matches the program. The kernel uses the newest, but hides their order. */
export function binfmtEntryFor(
  all: readonly BinfmtEntry[],
  program: Uint8Array,
): BinfmtEntry | undefined {
  return all.find(({ magic, mask }) =>
    magic.every((byte, at) => (((program[at] ?? 0) ^ byte) & (mask[at] ?? 0)) === 0),
  )
}

function readText(path: string): string | undefined {
  return ifAccessible(() => readFileSync(path, 'utf8'), 'EINVAL', 'EIO')
}
