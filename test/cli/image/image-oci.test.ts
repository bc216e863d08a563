/** Container images and compressed archives: each checksum that they have is checked, and the right image is chosen. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { test } from 'node:test'
import { constants, gzipSync, zstdCompressSync } from 'node:zlib'
import type { ImageSelector } from '../../../src/cli/image/choose-image.ts'
import { FileProgress } from '../../../src/client/submit/image-progress.ts'
import type { ImportedImage } from '../../../src/files/image/image-tar-reader.ts'
import { readArchive } from '../../../src/cli/image/read-archive.ts'
import { ImageSpool } from '../../../src/files/image/spool.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { SkippedFiles } from '../../../src/files/image/skipped-files.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { lacks } from '../../support/needs.ts'
import {
  configOf,
  json,
  Layout,
  legacySave,
  pathOf,
  tarOf,
  type Files,
} from '../container-image.ts'
import { SILENT } from '../silent-output.ts'
import { END, header } from '../tar-archive.ts'

async function read(
  archive: Buffer | Files,
  wanted: Partial<ImageSelector> = {},
): Promise<ImportedImage> {
  const bytes = archive instanceof Map ? tarOf(archive) : archive
  async function* pieces(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < bytes.byteLength; at += 4096) yield bytes.subarray(at, at + 4096)
  }
  using spool = new ImageSpool()
  const progress = new FileProgress({ clock: new ManualClock(), stderr: SILENT }, 'read')
  const to = { upload: new Upload(), leftOut: new SkippedFiles(), progress, spool }
  const all = { reference: 'x', system: undefined, defaultSystem: 'x86_64-linux', ...wanted }
  return await readArchive(to, pieces(), all)
}

const refused = (
  archive: Buffer | Files,
  message: RegExp,
  wanted?: Partial<ImageSelector>,
): Promise<void> => assert.rejects(read(archive, wanted), { code: 'MESH0207', message })

const layerOf = (text: string): Buffer => tarOf([['etc/text', text]])
const LAYER = layerOf('intact')
const ENTRY = (await read(LAYER)).entry

/** Replaces a substring in the bytes. */
const replaced = (bytes: Buffer | undefined, from: string, to: string): Buffer =>
  Buffer.from((bytes ?? assert.fail()).toString('latin1').replace(from, to), 'latin1')

const byProgram =
  (program: string) =>
  (bytes: Buffer): Buffer =>
    execFileSync(program, ['-1'], { input: bytes })

for (const [name, compress, fromEnd, skip] of [
  ['gzip', gzipSync, 6, false],
  [
    'zstd',
    (bytes: Buffer) => zstdCompressSync(bytes, { params: { [constants.ZSTD_c_checksumFlag]: 1 } }),
    2,
    false,
  ],
  ['xz', byProgram('xz'), 26, lacks('xz')],
  ['bzip2', byProgram('bzip2'), 3, lacks('bzip2')],
] as const)
  test(
    `image-oci: the ${name} checksum is verified even after long trailing padding${name === 'xz' || name === 'bzip2' ? ' @tools' : ''}`,
    { skip },
    async () => {
      const packed = Buffer.from(compress(Buffer.concat([LAYER, Buffer.alloc(1024 * 1024)])))
      assert.deepEqual(await read(packed), { entry: ENTRY, warnings: [] })
      await refused(packed.subarray(0, -1), /cannot be read/)
      const at = packed.byteLength - fromEnd
      packed.writeUInt8(packed.readUInt8(at) ^ 0xff, at)
      await refused(packed, /cannot be read/)
    },
  )

test('image-oci: a possibly truncated tar archive is accepted with a warning', async () => {
  const [first, second] = [header('etc/text', { body: 'intact' }), header('b', { body: 'b' })]
  const zeroed = Buffer.from(second).fill(0, 0, 512)
  for (const [archive, warning] of [
    [[first], /no end marker/],
    [[first.subarray(0, 518)], /no end marker/],
    [[first, zeroed, END], /data after the empty block at byte 1024/],
    [[first, END, second, END], /data after the empty block at byte 1024/],
  ] as const) {
    const { entry, warnings } = await read(Buffer.concat(archive))
    assert.deepEqual([entry, warnings.length], [ENTRY, 1])
    assert.match(warnings.join(), warning)
  }
  await refused(first.subarray(0, 517), /ends too early/)
  await refused(Buffer.concat([first, replaced(second, 'b', 'c'), END]), /damaged/)
})

test('image-oci: the config and the layers of a legacy docker save are checked', async () => {
  const files = legacySave([LAYER], { config: { Env: ['A=1'] } })
  assert.deepEqual(await read(files), {
    entry: ENTRY,
    warnings: [],
    env: { A: '1' },
    system: 'x86_64-linux',
  })
  const [, config = ''] = files.keys()
  const changed = (path: string, bytes: Buffer): Files => new Map(files).set(path, bytes)
  await refused(
    changed('0/layer.tar', layerOf('broken')),
    /content of the layer "0\/layer.tar" is damaged: its digest is/,
  )
  await refused(
    changed(config, replaced(files.get(config), 'A=1', 'A=2')),
    /the config \S+ is damaged/,
  )
  const manifest = files.get('manifest.json')
  await refused(
    changed('manifest.json', replaced(manifest, '"0/layer.tar"', '')),
    /manifest has 0 layers, and its config has 1/,
  )
  for (const path of ['0/layer.tar', config])
    await refused(
      new Map([...files].filter(([other]) => other !== path)),
      /is missing from the image/,
    )
})

for (const algorithm of ['sha256', 'sha512'])
  test(`image-oci: changed or appended bytes in any blob are detected (${algorithm})`, async () => {
    const layout = new Layout(algorithm)
    const image = layout.image(configOf([LAYER]), [gzipSync(LAYER)])
    const index = layout.blob(json({ manifests: [image] }))
    const files = layout.with(index)
    assert.deepEqual((await read(files)).entry, ENTRY)
    const blobs = [...files].filter(([path]) => path.startsWith('blobs/'))
    assert.equal(blobs.length, 4)
    for (const [path, bytes] of blobs) {
      const about = (why: string): RegExp =>
        new RegExp(`${path.split('/').at(-1)} is damaged: ${why}`)
      // Byte 4 of gzip is a time, which no checksum of gzip covers.
      for (const at of [4, bytes.byteLength - 12])
        await refused(
          new Map(files).set(path, Buffer.from(bytes).fill('#', at, at + 1)),
          about('its digest'),
        )
      await refused(
        new Map(files).set(path, Buffer.concat([bytes, Buffer.from(' ')])),
        about('it has more'),
      )
    }
    await refused(layout.with({ ...index, size: index.size + 1 }), /bytes, expected/)
    const other = layout.image(configOf([layerOf('other')]), [gzipSync(LAYER)])
    await refused(layout.with(other), /the content of the layer \S+ is damaged/)
  })

test('image-oci: bytes after the compressed data of a layer count for its digest', async () => {
  const layout = new Layout()
  const packed = Buffer.concat([gzipSync(LAYER), Buffer.alloc(300_000)])
  const files = layout.with(layout.image(configOf([LAYER]), [packed]))
  assert.deepEqual((await read(files)).entry, ENTRY)
  files.set(pathOf(layout.blob(packed)), Buffer.from(packed).fill(1, 299_000))
  await refused(files, /is damaged: its digest/)
})

test('image-oci: the system chooses a platform, and a name chooses an image', async () => {
  const layout = new Layout()
  const imageFor = (text: string, architecture: string, variant?: string) => {
    const platform = { os: 'linux', architecture, variant }
    return { ...layout.image(configOf([layerOf(text)], platform), [layerOf(text)]), platform }
  }
  const is = async (
    files: Files,
    wanted: Partial<ImageSelector>,
    text: string,
  ): Promise<string> => {
    const { entry, warnings } = await read(files, wanted)
    assert.deepEqual(entry, (await read(layerOf(text))).entry, JSON.stringify(wanted))
    return warnings.join()
  }
  const [amd, arm] = [imageFor('amd', 'amd64'), imageFor('arm', 'arm64', 'v8')]
  const attestation = {
    ...layout.blob(json({})),
    platform: { os: 'unknown', architecture: 'unknown' },
  }
  const variants = [
    imageFor('v3', 'amd64', 'v3'),
    imageFor('v6', 'arm', 'v6'),
    imageFor('v7', 'arm', 'v7'),
  ]
  const index = layout.blob(json({ manifests: [...variants, amd, arm, attestation] }))
  const multi = layout.with(index)
  assert.match(await is(multi, {}, 'amd'), /^took "linux\/amd64" of .*"linux\/arm64\/v8"/)
  assert.equal(await is(multi, { system: 'aarch64-linux' }, 'arm'), '')
  assert.equal(await is(multi, { system: 'armv7l-linux' }, 'v7'), '')
  await refused(multi, /there are 5 images.*"linux\/arm\/v6"/, { system: 'riscv64-linux' })

  const tagged = (image: object, name: string): object => ({
    ...image,
    annotations: { 'org.opencontainers.image.ref.name': name },
  })
  assert.equal(await is(layout.with(tagged(amd, '12'), tagged(amd, 'latest')), {}, 'amd'), '')
  const two = layout.with(
    tagged(amd, '12'),
    tagged(imageFor('next', 'amd64'), 'docker.io/library/debian:13'),
  )
  await is(two, { reference: 'debian:12' }, 'amd')
  await is(two, { reference: 'debian:13' }, 'next')
  assert.equal(await is(two, { reference: `debian@${amd.digest}` }, 'amd'), '')
  await refused(two, /there are 2 images.*"12 linux\/amd64"/, { reference: 'debian:11' })
  const pinned = { reference: `debian@${index.digest}`, system: 'x86_64-linux' }
  assert.equal(await is(multi, pinned, 'amd'), '')
  assert.match(await is(layout.with(amd), pinned, 'amd'), /no manifest with the digest/)
})

test('image-oci: Docker 25 archives with both manifest forms and missing platforms are read', async () => {
  const layout = new Layout()
  const [config, packed] = [configOf([LAYER], { architecture: 'arm64' }), gzipSync(LAYER)]
  const arm = {
    ...layout.image(config, [packed]),
    platform: { os: 'linux', architecture: 'arm64' },
  }
  const amd = {
    ...new Layout().image(configOf([]), []),
    platform: { os: 'linux', architecture: 'amd64' },
  }
  const index = layout.blob(json({ manifests: [amd, arm] }))
  const [Config, layer] = [pathOf(layout.blob(config)), pathOf(layout.blob(packed))]
  layout.files.set('manifest.json', json([{ Config, RepoTags: ['debian:12'], Layers: [layer] }]))
  const files = layout.with(index)
  const expected = { entry: ENTRY, warnings: [], env: {}, system: 'aarch64-linux' }
  assert.deepEqual(await read(files), expected)
  assert.deepEqual(
    await read(new Map(files).set('index.json', json({ manifests: null }))),
    expected,
  )
  await refused(files, /the manifest \S+ is missing/, { system: 'x86_64-linux' })
  for (const path of [Config, layer, pathOf(arm), pathOf(index)])
    await refused(
      new Map(files).set(path, Buffer.from(files.get(path) ?? '').fill('#', 4, 5)),
      /is damaged/,
    )
})

test('image-oci: invalid variables cause a warning, and an oversized environment is rejected', async () => {
  const saved = (...Env: readonly string[]): Files => legacySave([LAYER], { config: { Env } })
  const { env, warnings } = await read(saved('A=1', 'A=b=c', 'E=', 'java.opts=x', 'BARE'))
  assert.deepEqual(env, { A: 'b=c', E: '' })
  assert.deepEqual(
    warnings.map((text) => /"(.*)"/.exec(text)?.[1]),
    ['java.opts', 'BARE'],
  )
  const long = 'x'.repeat(40_000)
  await assert.rejects(read(saved(`A=${long}`, `B=${long}`)), { code: 'MESH0211' })
})

test('image-oci: exponentially nested indexes are rejected', async () => {
  const layout = new Layout()
  let top = layout.image(configOf([LAYER]), [LAYER])
  for (let depth = 0; depth < 30; depth++) top = layout.blob(json({ manifests: [top, top] }))
  await assert.rejects(read(layout.with(top)), { code: 'MESH0211', message: /1000 manifests/ })
})
