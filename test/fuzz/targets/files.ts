/** Fuzzes the parsers of user files and program output: text, archives and executables. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync, zstdCompressSync } from 'node:zlib'
import { OPERATOR_OUTPUT_BYTES_MAX } from '../../../src/worker/host/operator-program.ts'
import { parseFacts } from '../../../src/worker/probe/custom-facts.ts'
import { parseJsonText } from '../../../src/cli/graph-file/json.ts'
import type { ParsedFile } from '../../../src/cli/graph-file/parsed-file.ts'
import { parseDescription } from '../../../src/cli/graph-file/parse-description.ts'
import { planGraph, type GraphPlan } from '../../../src/cli/graph-file/plan.ts'
import { parseToml } from '../../../src/cli/graph-file/toml.ts'
import { FileProgress } from '../../../src/client/submit/image-progress.ts'
import { readArchive } from '../../../src/cli/image/read-archive.ts'
import { ImageSpool } from '../../../src/files/image/spool.ts'
import { readTar } from '../../../src/formats/tar-reader.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { parseElf } from '../../../src/formats/elf.ts'
import { SkippedFiles } from '../../../src/files/image/skipped-files.ts'
import { parseLogQuery } from '../../../src/wire/logs/log-query.ts'
import { loadConfig } from '../../node/load-config.ts'
import { checkGraph } from '../../../src/scheduler/state/check-request.ts'
import { Submission } from '../../../src/wire/api/api.ts'
import { encodeObject, parseWith } from '../../../src/wire/codec/cbor.ts'
import { GraphJson, GraphWire } from '../../../src/wire/jobs/derivation.ts'
import { legacySave, tarOf } from '../../cli/container-image.ts'
import { SILENT } from '../../cli/silent-output.ts'
import { END, header, withCheckSums } from '../../cli/tar-archive.ts'
import { elfFile } from '../../formats/elf-file.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { REQUEST, RESULT } from '../samples.ts'
import { BYTES, TEXT, type Decoder } from '../target.ts'

/** Returns the code blocks of one language from a documentation page. */
function examplesOf(file: string, language: string): Uint8Array[] {
  const text = readFileSync(join(import.meta.dirname, '../../../docs', file), 'utf8')
  const blocks = [...text.matchAll(/^```(\w+)\n([^]*?)^```$/gm)]
  return blocks.flatMap(([, kind, body = '']) => (kind === language ? [Buffer.from(body)] : []))
}

const textOf = (bytes: Uint8Array): string => new TextDecoder().decode(bytes)

const plan = (parsedFile: ParsedFile): GraphPlan =>
  planGraph(parsedFile, parseDescription(parsedFile), { attributes: [], system: 'x86_64-linux' })

async function* piecesOf(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.byteLength; at += 5_000) yield bytes.subarray(at, at + 5_000)
}

const TAR = Buffer.concat([
  header('./', { type: '5' }),
  header('usr/', { type: '5' }),
  header('x', { type: 'x', body: '31 path=usr/a-long-name-of-pax\n' }),
  header('usr/tool', { body: '#!/bin/sh\n', mode: '0000755' }),
  header('usr/hard', { type: '1', target: 'usr/a-long-name-of-pax' }),
  header('lib', { type: '2', target: 'usr/lib' }),
  header('././@LongLink', { type: 'L', body: `usr/${'n'.repeat(120)}\0` }),
  header('usr/n', { body: 'x'.repeat(1000) }),
  header('dev/null', { type: '3' }),
  END,
])

export const FILES: readonly Decoder[] = [
  {
    name: 'derivations-toml',
    form: TEXT,
    samples: examplesOf('derivations.md', 'toml').filter((text) =>
      textOf(text).includes('mesh = 1'),
    ),
    run: (bytes) => plan(parseToml('f.mesh.toml', textOf(bytes))),
  },
  {
    name: 'derivations-json',
    form: TEXT,
    samples: examplesOf('derivations.md', 'json'),
    run: (bytes) => plan(parseJsonText('f.json', textOf(bytes))),
  },
  {
    name: 'config-file',
    form: TEXT,
    samples: examplesOf('configuration.md', 'toml'),
    run(bytes) {
      const io = { cwd: '/', hostname: 'a', home: '/a', isRoot: false, isTty: false }
      loadConfig(['--config', 'f'], {}, { ...io, readFile: () => textOf(bytes) })
    },
  },
  {
    name: 'submission',
    form: TEXT,
    samples: [Buffer.from(JSON.stringify({ graph: REQUEST.graph, priority: 50 }))],
    run(bytes) {
      let value: unknown
      try {
        value = JSON.parse(textOf(bytes))
      } catch {
        return // the HTTP server refuses it
      }
      const { graph } = parseWith(Submission, value, 'submission')
      checkGraph(graph)
      // An accepted graph must be encodable for the coordinator.
      encodeObject(GraphWire, parseWith(GraphJson, graph, 'graph'))
    },
  },
  {
    name: 'tar',
    form: BYTES,
    samples: [TAR],
    async run(bytes) {
      for await (const { body } of readTar(piecesOf(withCheckSums(bytes))))
        for await (const piece of body)
          if (piece.byteLength === 0) throw new Error('an empty piece')
    },
  },
  {
    name: 'image-archive',
    form: BYTES,
    samples: [TAR, gzipSync(TAR), zstdCompressSync(TAR), tarOf(legacySave([TAR]))],
    async run(bytes) {
      using spool = new ImageSpool()
      await readArchive(
        {
          upload: new Upload(),
          leftOut: new SkippedFiles(),
          progress: new FileProgress({ clock: new ManualClock(), stderr: SILENT }, 'read'),
          spool,
        },
        piecesOf(withCheckSums(bytes)),
        { reference: 'x', system: undefined, defaultSystem: 'x86_64-linux' },
      )
    },
    testIterations: 40,
  },
  {
    name: 'elf',
    form: BYTES,
    samples: [
      elfFile({
        machine: 62,
        bits: 64,
        isLittle: true,
        interpreter: '/lib64/ld-linux-x86-64.so.2',
        needed: ['libc.so.6'],
        rpath: '$ORIGIN/lib:/lib',
        soname: 'liba.so',
      }),
      elfFile({ machine: 8, bits: 32, isLittle: false, needed: ['libc.so.6'] }),
    ],
    run: parseElf,
  },
  {
    name: 'log-query',
    form: TEXT,
    samples: [
      'offset=0&attempt=1&stream=stdout,mesh&since=1&grep=%5Ex&ignoreCase=1&tail=3&follow=1',
      `attempt=${RESULT.attempt}`,
    ].map((text) => Buffer.from(text)),
    run: (bytes) => parseLogQuery(Object.fromEntries(new URLSearchParams(textOf(bytes)))),
  },
  {
    name: 'custom-facts',
    form: TEXT,
    samples: [Buffer.from('# comment\nfeature gpu\ncuda=12.4\nlocation=rack 7\n')],
    // Truncate to the output limit of facts programs.
    run: (bytes) => parseFacts('/f', textOf(bytes.subarray(0, OPERATOR_OUTPUT_BYTES_MAX))),
  },
]
