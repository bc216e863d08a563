/** Tests finding guest kernels and modules in distribution layouts and in job-supplied trees. */
import assert from 'node:assert/strict'
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { gzipSync, zstdCompressSync } from 'node:zlib'
import { findVmPrerequisites } from '../../../src/worker/probe/vm-prerequisites.ts'
import { BadKernelError, findKernel } from '../../../src/worker/vm/kernel-files.ts'
import {
  loadOrder,
  moduleIndex,
  readModules,
  readDecompressedFile,
} from '../../../src/worker/vm/kernel-modules.ts'
import { directoryWith } from '../../support/directory-with.ts'
import { GUEST_KERNEL, lacks } from '../../support/needs.ts'

const X86 = `${' '.repeat(0x202)}HdrS`
const ARM = `${' '.repeat(0x38)}ARMd`
const { signal } = new AbortController()

test("kernels: the host's running kernel is preferred, then the newest kernel that has modules", async () => {
  const root = directoryWith({
    'boot/vmlinuz-6.1.0-9': X86,
    'boot/vmlinuz-6.1.0-10': X86,
    'boot/vmlinuz-6.12.0': X86,
    'usr/lib/modules/6.1.0-9/modules.dep': '',
    'usr/lib/modules/6.1.0-10/modules.dep': '',
  })
  symlinkSync('usr/lib', join(root, 'lib'))
  assert.deepEqual(await findKernel(root), {
    image: 'boot/vmlinuz-6.1.0-10',
    version: '6.1.0-10',
    modules: 'usr/lib/modules/6.1.0-10',
    system: 'x86_64-linux',
  })
  assert.equal((await findKernel(root, '6.1.0-9'))?.image, 'boot/vmlinuz-6.1.0-9')
})

test('kernels: Fedora, Alpine and module-less layouts are recognized', async () => {
  const found = async (files: Record<string, string>) =>
    Object.values((await findKernel(directoryWith(files))) ?? {})
  assert.deepEqual(await found({ 'usr/lib/modules/6.8/vmlinuz': ARM }), [
    'usr/lib/modules/6.8/vmlinuz',
    '6.8',
    'usr/lib/modules/6.8',
    'aarch64-linux',
  ])
  assert.deepEqual(await found({ 'boot/vmlinuz-virt': X86, 'lib/modules/6.6-virt/x': '' }), [
    'boot/vmlinuz-virt',
    'virt',
    'lib/modules/6.6-virt',
    'x86_64-linux',
  ])
  assert.deepEqual(await found({ 'boot/bzImage': X86 }), [
    'boot/bzImage',
    '',
    undefined,
    'x86_64-linux',
  ])
  await assert.rejects(found({ 'boot/vmlinuz': 'text' }), BadKernelError)
})

test("kernels: symlinks cannot reach the worker's files", async () => {
  const host = directoryWith({ 'boot/vmlinuz-1': X86, 'modules/1/secret.ko': 'secret' })
  const tree = directoryWith({ 'lib/README': '' })
  symlinkSync(join(host, 'boot'), join(tree, 'boot'))
  assert.equal(await findKernel(tree), undefined)
  const other = directoryWith({ 'boot/vmlinuz-1': X86, 'lib/modules/README': '' })
  symlinkSync(join(host, 'modules/1'), join(other, 'lib/modules/1'))
  assert.equal((await findKernel(other))?.modules, undefined)
  assert.equal(await readDecompressedFile(other, 'lib/modules/1/secret.ko'), undefined)
  assert.equal(await readDecompressedFile(join(host, 'boot'), '../modules/1/secret.ko'), undefined)
})

test("kernels: modules are found through depmod's lists and decompressed within a size limit", async () => {
  const directory = directoryWith({
    'modules.dep': 'kernel/a-b.ko.zst: kernel/c.ko.gz\nkernel/c.ko.gz: kernel/a-b.ko.zst\n',
    'modules.alias': 'alias fs-ab a_b\nalias pci:v1* c\n',
  })
  mkdirSync(join(directory, 'kernel'))
  writeFileSync(join(directory, 'kernel/a-b.ko.zst'), zstdCompressSync('module'))
  writeFileSync(join(directory, 'kernel/c.ko.gz'), gzipSync(Buffer.alloc(1 << 20)))
  const modules = await readModules(directory, signal)
  assert.deepEqual(
    loadOrder(modules, ['built_in', 'a_b'], 2).map(({ path }) => path),
    ['kernel/c.ko.gz', 'kernel/a-b.ko.zst'],
  )
  assert.throws(() => loadOrder(modules, ['a_b'], 1), BadKernelError)
  assert.equal(
    moduleIndex(modules),
    'module a_b kernel/a-b.ko.zst c\nalias fs_ab a_b\nmodule c kernel/c.ko.gz a_b\n',
  )
  assert.equal(String(await readDecompressedFile(directory, 'kernel/a-b.ko.zst')), 'module')
  await assert.rejects(readDecompressedFile(directory, 'kernel/c.ko.gz', 1000), BadKernelError)
})

test(
  "kernels: without depmod's lists, the load order is read from the modules @tools",
  { skip: lacks('a kernel for guests') },
  async () => {
    const { modules = '' } = (await findKernel(GUEST_KERNEL)) ?? {}
    const order = loadOrder(await readModules(join(GUEST_KERNEL, modules), signal), ['virtiofs'], 9)
    const names = order.map(({ path }) => path.replace(/.*\//, ''))
    assert.deepEqual(names.toSorted(), ['fuse.ko', 'virtio.ko', 'virtio_ring.ko', 'virtiofs.ko'])
    assert(names.indexOf('virtio_ring.ko') < names.indexOf('virtio.ko'))
  },
)

test('kernels: oversized module lists are rejected', async () => {
  const listed = (dependencies: string, aliases: string) =>
    readModules(directoryWith({ 'modules.dep': dependencies, 'modules.alias': aliases }), signal)
  await assert.rejects(listed('a:\n'.repeat(1_000_000), ''), /more than 20000 modules/)
  await assert.rejects(listed('a:\n', 'alias x a\n'.repeat(400_000)), /more than 50000 aliases/)
  const repeated = await listed('a:\n'.repeat(20_000), 'alias x a\n'.repeat(50_000))
  assert.equal(repeated.get('a')?.aliases.length, 50_000)
})

test('kernels: if no kernel is found, the error names the package to install', async () => {
  const [own] = await findVmPrerequisites([directoryWith({ README: '' })])
  assert.match(own?.lack ?? '', /there is no kernel in \S+\/boot: apt install .*linux-image-cloud-/)
})
