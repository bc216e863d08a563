/** Parses a NAR (Nix archive) into blobs and trees. Only the canonical form is accepted. */
import { MeshError } from '../base/errors.ts'
import { truncateText } from '../base/truncate-text.ts'
import { BLOB_BYTES_MAX, type BlobRef } from '../wire/core/digest.ts'
import {
  compareNames,
  encodeTree,
  isPathSegment,
  SYMLINK_TARGET_BYTES_MAX,
  TREE_DEPTH_MAX,
  TREE_ENTRIES_MAX,
  type Entry,
  type TreeEntry,
} from '../wire/core/tree.ts'

export const NAR_MAGIC = 'nix-archive-1'
/** Maximum length of a token, such as a file name or symlink target. */
const WORD_BYTES_MAX = SYMLINK_TARGET_BYTES_MAX + 1
const SHOWN_CHARS_MAX = 400

/** Returns the padding needed to reach a multiple of 8 bytes. */
export const paddingOf = (sizeBytes: number): number => (8 - (sizeBytes % 8)) % 8

export const malformedNarError = (why: string): MeshError =>
  new MeshError('MESH0210', `this is no archive of Nix: ${truncateText(why, SHOWN_CHARS_MAX)}`)

/** Throws MESH0210 if the number exceeds `max`. */
export function decodeNarNumber(bytes: Buffer, max: number): number {
  const value = bytes.readUInt32LE(0) + bytes.readUInt32LE(4) * 2 ** 32
  if (value > max)
    throw malformedNarError(`it has the number ${bytes.readBigUInt64LE()}, the most is ${max}`)
  return value
}

export function checkNarPadding(bytes: Uint8Array): void {
  if (bytes.some((byte) => byte !== 0)) throw malformedNarError('what fills up a word is not zero')
}

/** A stream that holds blobs. Its generators yield `Y` to get more input, and are resumed with `S`. */
export interface BlobStreamInput<Y, S> {
  /** Returns the next bytes, which are valid until the next call; fewer if the stream ends. */
  bytes(count: number): Generator<Y, Buffer, S>
  /** Stores the next bytes as a blob. Returns undefined if the stream ends first. */
  blob(sizeBytes: number, expected?: BlobRef): Generator<Y, BlobRef | undefined, S>
  /** Stores a blob that is not part of the stream. */
  add(bytes: Uint8Array): Generator<Y, BlobRef, S>
}

/** Throws MESH0210 for a non-canonical NAR or trailing bytes, and MESH0207 for a name that is not UTF-8. */
export function* parseNar<Y, S>(input: BlobStreamInput<Y, S>): Generator<Y, Entry, S> {
  const parser = new NarParser(input)
  yield* parser.expect(NAR_MAGIC)
  const entry = yield* parser.node(0)
  if ((yield* input.bytes(1)).byteLength > 0) throw malformedNarError('bytes follow its end')
  return entry
}

class NarParser<Y, S> {
  readonly #input: BlobStreamInput<Y, S>

  constructor(input: BlobStreamInput<Y, S>) {
    this.#input = input
  }

  *node(depth: number): Generator<Y, Entry, S> {
    if (depth > TREE_DEPTH_MAX)
      throw malformedNarError(`it is deeper than ${TREE_DEPTH_MAX} directories`)
    yield* this.expect('(', 'type')
    const type = yield* this.#word()
    switch (type) {
      case 'regular':
        return yield* this.#file()
      case 'symlink': {
        yield* this.expect('target')
        const target = yield* this.#word()
        yield* this.expect(')')
        if (target === '' || target.includes('\0')) throw malformedNarError('a link has no target')
        return { kind: 'symlink', target }
      }
      case 'directory':
        return yield* this.#directory(depth)
      default:
        throw malformedNarError(`an entry is a ${JSON.stringify(type)}`)
    }
  }

  *#file(): Generator<Y, Entry, S> {
    let word = yield* this.#word()
    const executable = word === 'executable'
    if (executable) {
      yield* this.expect('')
      word = yield* this.#word()
    }
    // Require `contents` even for an empty file, as Nix writes it; otherwise the NAR would be served with another hash.
    if (word !== 'contents') throw malformedNarError(`a file has ${JSON.stringify(word)}`)
    const sizeBytes = decodeNarNumber(yield* this.#bytes(8), BLOB_BYTES_MAX)
    const ref = yield* this.#input.blob(sizeBytes)
    if (ref === undefined) throw malformedNarError('it ends early')
    checkNarPadding(yield* this.#bytes(paddingOf(sizeBytes)))
    yield* this.expect(')')
    return { kind: 'file', ...ref, executable }
  }

  *#directory(depth: number): Generator<Y, Entry, S> {
    const entries: TreeEntry[] = []
    for (;;) {
      const word = yield* this.#word()
      if (word === ')') break
      if (word !== 'entry') throw malformedNarError(`a directory has ${JSON.stringify(word)}`)
      if (entries.length >= TREE_ENTRIES_MAX)
        throw malformedNarError(`a directory has more than ${TREE_ENTRIES_MAX} names`)
      yield* this.expect('(', 'name')
      const name = yield* this.#word()
      const before = entries.at(-1)?.name
      if (!isPathSegment(name))
        throw malformedNarError(`${JSON.stringify(name)} is not a file name`)
      if (before !== undefined && compareNames(before, name) >= 0)
        throw malformedNarError(`the name ${JSON.stringify(name)} is not in its order`)
      yield* this.expect('node')
      entries.push({ name, entry: yield* this.node(depth + 1) })
      yield* this.expect(')')
    }
    return { kind: 'dir', ...(yield* this.#input.add(encodeTree(entries))) }
  }

  *expect(...words: readonly string[]): Generator<Y, void, S> {
    for (const word of words) {
      const found = yield* this.#word()
      if (found !== word)
        throw malformedNarError(
          `it has ${JSON.stringify(found)} where ${JSON.stringify(word)} belongs`,
        )
    }
  }

  *#word(): Generator<Y, string, S> {
    const size = decodeNarNumber(yield* this.#bytes(8), WORD_BYTES_MAX)
    const padded = yield* this.#bytes(size + paddingOf(size))
    checkNarPadding(padded.subarray(size))
    return decodeNarWord(padded.subarray(0, size))
  }

  *#bytes(count: number): Generator<Y, Buffer, S> {
    const bytes = yield* this.#input.bytes(count)
    if (bytes.byteLength < count) throw malformedNarError('it ends early')
    return bytes
  }
}

/** Throws MESH0207 unless the bytes are UTF-8. */
function decodeNarWord(bytes: Buffer): string {
  const text = bytes.toString('utf8')
  if (text.includes('\uFFFD') && !Buffer.from(text).equals(bytes))
    throw new MeshError(
      'MESH0207',
      `the name ${JSON.stringify(truncateText(text, SHOWN_CHARS_MAX))} is not UTF-8`,
    )
  return text
}
