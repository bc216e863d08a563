/** Builds tar archives by hand, including malformed ones. */

const BLOCK = 512
/** Two empty blocks. */
export const END = Buffer.alloc(2 * BLOCK)

/** One header of a tar archive, with what follows it. */
export function header(
  path: string,
  {
    type = '0',
    target = '',
    body = '',
    mode = '0000644',
  }: {
    readonly type?: string
    readonly target?: string
    readonly body?: Buffer | string
    readonly mode?: string
  } = {},
): Buffer {
  const head = Buffer.alloc(BLOCK)
  head.write(path, 0, 100)
  head.write(`${mode}\0`, 100)
  head.write(`${body.length.toString(8).padStart(11, '0')}\0`, 124)
  head.write(type, 156)
  head.write(target, 157, 100)
  head.write('ustar\u000000', 257, 'latin1')
  const padded = Buffer.alloc(Math.ceil(body.length / BLOCK) * BLOCK)
  Buffer.from(body).copy(padded)
  return Buffer.concat([withCheckSums(head), padded])
}

/** Recomputes all header checksums, so that modified headers are accepted. */
export function withCheckSums(archive: Uint8Array): Buffer {
  const bytes = Buffer.from(archive)
  for (let at = 0; at + BLOCK <= bytes.byteLength; at += BLOCK) {
    const head = bytes.subarray(at, at + BLOCK)
    if (head.toString('latin1', 257, 262) !== 'ustar') continue
    head.fill(' ', 148, 156)
    const sum = head.reduce((all, byte) => all + byte, 0)
    head.write(`${sum.toString(8).padStart(6, '0')}\0 `, 148)
  }
  return bytes
}
