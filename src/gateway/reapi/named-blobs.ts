/** Lists the blobs that an `ActionResult` references, including the contents of its directories. */
import type { BlobRef } from '../../wire/core/digest.ts'
import { Message } from '../grpc/protobuf.ts'
import { blobRefOfDigest } from './messages.ts'
import * as proto from './fields.ts'

/** Returns the referenced blobs. `read` must throw for a missing blob. */
export async function listReferencedBlobs(
  result: Message,
  read: (ref: BlobRef) => Promise<Uint8Array>,
): Promise<BlobRef[]> {
  const printed = [
    result.get(proto.ACTION_RESULT.stdoutDigest),
    result.get(proto.ACTION_RESULT.stderrDigest),
  ]
  const refs = [
    ...result
      .get(proto.ACTION_RESULT.outputFiles)
      .map((file) => blobRefOfDigest(file.get(proto.OUTPUT_FILE.digest))),
    ...printed.filter((digest) => digest !== undefined).map(blobRefOfDigest),
  ]
  for (const output of result.get(proto.ACTION_RESULT.outputDirectories)) {
    const top = output.get(proto.OUTPUT_DIRECTORY.rootDirectoryDigest)
    if (top !== undefined)
      for (const ref of await blobsBelow(blobRefOfDigest(top), read)) refs.push(ref)
    const ref = blobRefOfDigest(output.get(proto.OUTPUT_DIRECTORY.treeDigest))
    const tree = new Message(await read(ref))
    const root = tree.get(proto.TREE.root)
    const directories = [...(root === undefined ? [] : [root]), ...tree.get(proto.TREE.children)]
    refs.push(ref)
    for (const directory of directories)
      for (const file of directory.get(proto.DIRECTORY.files))
        refs.push(blobRefOfDigest(file.get(proto.FILE_NODE.digest)))
  }
  return refs
}

/** Returns the blobs of a `Directory` and all its descendants. */
async function blobsBelow(
  root: BlobRef,
  read: (ref: BlobRef) => Promise<Uint8Array>,
): Promise<BlobRef[]> {
  const directories = new Map([[root.digest, root]])
  const files: BlobRef[] = []
  for (const ref of directories.values()) {
    const directory = new Message(await read(ref))
    for (const file of directory.get(proto.DIRECTORY.files))
      files.push(blobRefOfDigest(file.get(proto.FILE_NODE.digest)))
    for (const node of directory.get(proto.DIRECTORY.directories)) {
      const child = blobRefOfDigest(node.get(proto.DIRECTORY_NODE.digest))
      directories.set(child.digest, child)
    }
  }
  return [...directories.values(), ...files]
}
