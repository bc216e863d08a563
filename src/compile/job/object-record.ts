/**
 * All that this machine remembers of one object, as one entry of the local cache (docs/compile-path.md): its results with the files
 * that each has used, its last miss, its compile times, and the headers that its scan lacked.
 */
import * as z from 'zod'
import { DigestHex, sha256, type Digest } from '../../wire/core/digest.ts'
import type { LocalCache } from './local-cache.ts'

/** The oldest results are dropped beyond either limit. Each hit reads all lists of files. */
const RESULTS_MAX = 16
const LISTS_CHARS_MAX = 512 * 1024

const RecordedResult = z.object({
  /** A digest of the command, the compiler, the source and the other files that the command names. */
  fixed: DigestHex,
  /** The key of the result in the local cache. */
  key: DigestHex,
  /** A digest of the locale and the colours, if they can show in the result. */
  style: DigestHex.optional(),
  isStyleShared: z.boolean(),
  relocation: z.object({ base: z.string(), isAbsolute: z.boolean() }).optional(),
  tie: z.string().optional(),
  tieId: z.string().optional(),
  secret: z.string().optional(),
  marksOthersOnce: z.boolean(),
  hasEqualFiles: z.boolean(),
  /** From the trace: the variables that the compiler has read, and the files that it would have removed. */
  variables: z.array(z.string()),
  removed: z.array(z.string()),
})
/** `files` lists the paths that must be unchanged or absent: see cc/job/recall.ts. */
export type RecordedResult = z.infer<typeof RecordedResult> & { readonly files: string }

const History = z.object({
  headers: z.array(z.string()),
  /** Whether the source expanded `__DATE__` or a related macro. */
  usesClock: z.boolean(),
})
export type History = z.infer<typeof History>

const Head = z.object({
  times: z.object({ local: z.number().optional(), worker: z.number().optional() }),
  history: History.optional(),
  /** Results that differ only in the source share a list. */
  lists: z.array(z.string()),
  results: z.array(RecordedResult.extend({ list: z.int() })),
})

export class ObjectRecord {
  readonly times: z.infer<typeof Head>['times']
  history: History | undefined
  /** The newest first. */
  results: readonly RecordedResult[]
  /** A description of the last miss. A hit does not decode it. */
  lastMiss: Buffer
  readonly #cache: LocalCache
  readonly #key: Digest

  constructor(cache: LocalCache, object: string) {
    this.#cache = cache
    this.#key = sha256(`record 2 ${object}`)
    const bytes = cache.get('record', this.#key) ?? Buffer.from('0\n')
    const end = bytes.indexOf('\n')
    const head = Head.safeParse(JSON.parse(bytes.toString('utf8', 0, end))).data
    this.times = head?.times ?? {}
    this.history = head?.history
    this.results =
      head?.results.map(({ list, ...one }) => ({ ...one, files: head.lists[list] ?? '\n' })) ?? []
    this.lastMiss = bytes.subarray(end + 1)
  }

  add(result: RecordedResult): void {
    const isSame = ({ fixed, style, files }: RecordedResult): boolean =>
      fixed === result.fixed && style === result.style && files === result.files
    this.results = [result, ...this.results.filter((one) => !isSame(one))].slice(0, RESULTS_MAX)
  }

  /** Of two concurrent compiles of an object, one loses its changes, which only costs time. */
  save(): void {
    const lists: string[] = []
    let chars = 0
    const results = this.results.flatMap(({ files, ...one }) => {
      if (lists.includes(files)) return { ...one, list: lists.indexOf(files) }
      if (lists.length > 0 && (chars += files.length) > LISTS_CHARS_MAX) return []
      return { ...one, list: lists.push(files) - 1 }
    })
    const head = JSON.stringify({ times: this.times, history: this.history, lists, results })
    this.#cache.set('record', this.#key, Buffer.from(`${head}\n`), this.lastMiss)
  }
}
