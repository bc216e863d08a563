/**
 * Finds instructions by which code enters the kernel or reads the CPU's clock without the C library. Pure.
 * Sources: Intel's Software Developer's Manual, volume 2, appendix A; Arm's Architecture Reference Manual, C6.
 */

export interface Code {
  readonly bytes: Buffer
  /** Ascending offsets at which an instruction is known to begin. */
  readonly starts: readonly number[]
}

const X86_INSTRUCTIONS = {
  syscall: '0f05',
  sysenter: '0f34',
  int: 'cd80',
  rdtsc: '0f31',
  rdtscp: '0f01f9',
}

/**
 * The table lists the bytes that follow each opcode in 64-bit mode.
 * `m`: ModRM. `1`-`4`, `8`: that many bytes. `z`: a word of the operand size,
 * up to 4 bytes; `v`: up to 8. `B`, `Z`: ModRM, then `1` or `z`. `p` is a prefix, and `?` is invalid or an escape.
 */
const ONE_BYTE = `
  mmmm1z??mmmm1z?? mmmm1z??mmmm1z?? mmmm1zp?mmmm1zp? mmmm1zp?mmmm1zp?
  pppppppppppppppp 0000000000000000 ???mppppzZ1B0000 1111111111111111
  BZ?Bmmmmmmmmmmmm 0000000000?00000 888800001z000000 11111111vvvvvvvv
  BB20??BZ302001?0 mmmm???0mmmmmmmm 1111111144?10000 p0pp00BZ000000mm`.replaceAll(/\s/g, '')
const TWO_BYTE = `
  mmmm?00000?0?m0B mmmmmmmmmmmmmmmm mmmm????mmmmmmmm 000000?0????????
  mmmmmmmmmmmmmmmm mmmmmmmmmmmmmmmm mmmmmmmmmmmmmmmm BBBBmmm0mmmmmmmm
  4444444444444444 mmmmmmmmmmmmmmmm 000mBm??000mBmmm mmmmmmmmmmBmmmmm
  mmBmBBBm00000000 mmmmmmmmmmmmmmmm mmmmmmmmmmmmmmmm mmmmmmmmmmmmmmmm`.replaceAll(/\s/g, '')

/** Returns the name of such an instruction. Code that cannot be decoded counts as having one. */
export function findSystemInstruction(system: string | undefined, code: Code): string | undefined {
  if (system === 'aarch64-linux') return findInArm64(code.bytes)
  if (system !== 'x86_64-linux') return 'set of another CPU'
  return Object.entries(X86_INSTRUCTIONS).find(([, hex]) =>
    hasX86Opcode(code, Buffer.from(hex, 'hex')),
  )?.[0]
}

function findInArm64(bytes: Buffer): string | undefined {
  for (let at = 0; at + 4 <= bytes.length; at += 4) {
    const word = bytes.readUInt32LE(at)
    if ((word & 0xffe0001f) >>> 0 === 0xd4000001) return 'svc'
    if (word >>> 8 === 0xd53be0) return 'mrs'
  }
  return undefined
}

/** The bytes also occur by chance in operands, so each match is decoded from the last known start before it. */
function hasX86Opcode({ bytes, starts }: Code, opcode: Buffer): boolean {
  let [at, next] = [0, 0]
  for (let match = bytes.indexOf(opcode); match >= 0; match = bytes.indexOf(opcode, match + 1)) {
    while ((starts[next] ?? Infinity) <= match) at = starts[next++] ?? 0
    while (at <= match) {
      const instruction = decodeX86(bytes, at)
      if (instruction === undefined || instruction.opcodeAt === match) return true
      at = instruction.end
    }
  }
  return false
}

export function decodeX86(
  bytes: Buffer,
  start: number,
): { readonly opcodeAt: number; readonly end: number } | undefined {
  const byteAt = (offset: number): number => bytes[offset] ?? 0
  let at = start
  while (ONE_BYTE[byteAt(at)] === 'p') at += 1
  const opcodeAt = at
  const prefixes = bytes.subarray(start, at)
  const wordBytes = ((prefixes.at(-1) ?? 0) & 0xf8) === 0x48 ? 8 : prefixes.includes(0x66) ? 2 : 4
  const [escapeBytes, map] = opcodeMapOf(byteAt(at), byteAt(at + 1))
  const opcode = byteAt(at + escapeBytes)
  at += escapeBytes + 1
  let form = [ONE_BYTE[opcode], TWO_BYTE[opcode], 'm', 'B'][map] ?? '?'
  if (form === '?') return undefined
  if ('mBZ'.includes(form)) {
    // Of the instructions with these two opcodes, only `test` has an immediate.
    if (map === 0 && (opcode & 0xfe) === 0xf6 && (byteAt(at) & 0x30) !== 0) form = 'm'
    at += addressBytesOf(byteAt(at), byteAt(at + 1))
  }
  const z = Math.min(wordBytes, 4)
  const sizes: Record<string, number> = {
    m: 0,
    B: 1,
    z,
    Z: z,
    v: wordBytes,
    8: prefixes.includes(0x67) ? 4 : 8,
  }
  return { opcodeAt, end: at + (sizes[form] ?? Number(form)) }
}

/** Decodes the escape before an opcode: 0F, VEX or EVEX. */
function opcodeMapOf(first: number, second: number): [escapeBytes: number, map: number] {
  if (first === 0x0f) return second === 0x38 ? [2, 2] : second === 0x3a ? [2, 3] : [1, 1]
  if (first === 0xc5) return [2, 1]
  if (first === 0xc4) return [3, second & 0x1f || -1]
  return first === 0x62 ? [4, second & 7 || -1] : [0, 0]
}

/** The size of ModRM with its SIB byte and displacement. */
function addressBytesOf(modRm: number, sib: number): number {
  const mode = modRm >> 6
  if (mode === 3) return 1
  const hasSib = (modRm & 7) === 4
  const isAbsolute = ((hasSib ? sib : modRm) & 7) === 5
  return 1 + Number(hasSib) + (mode === 1 ? 1 : mode === 2 || isAbsolute ? 4 : 0)
}
