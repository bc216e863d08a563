/** The blobs that a result names, those in its directories included. */
import type { BlobRef } from '../../wire/core/digest.ts'
import { Message } from '../grpc/protobuf.ts'
import {
  ACTION_RESULT,
  DIRECTORY,
  DIRECTORY_NODE,
  FILE_NODE,
  OUTPUT_DIRECTORY,
  OUTPUT_FILE,
  refOf,
  TREE,
} from './messages.ts'

/** `read` gives the bytes of a blob, or throws where there is none. */
export async function blobsNamedBy(
  result: Message,
  read: (ref: BlobRef) => Promise<Uint8Array>,
): Promise<BlobRef[]> {
  const printed = [result.get(ACTION_RESULT.stdoutDigest), result.get(ACTION_RESULT.stderrDigest)]
  const refs = [
    ...result.get(ACTION_RESULT.outputFiles).map((file) => refOf(file.get(OUTPUT_FILE.digest))),
    ...printed.filter((digest) => digest !== undefined).map(refOf),
  ]
  for (const output of result.get(ACTION_RESULT.outputDirectories)) {
    const top = output.get(OUTPUT_DIRECTORY.rootDigest)
    if (top !== undefined) for (const ref of await blobsBelow(refOf(top), read)) refs.push(ref)
    const ref = refOf(output.get(OUTPUT_DIRECTORY.treeDigest))
    const tree = new Message(await read(ref))
    const root = tree.get(TREE.root)
    const directories = [...(root === undefined ? [] : [root]), ...tree.get(TREE.children)]
    refs.push(ref)
    for (const directory of directories)
      for (const file of directory.get(DIRECTORY.files))
        refs.push(refOf(file.get(FILE_NODE.digest)))
  }
  return refs
}

/** A directory that is a blob of its own, with all that is below it. */
async function blobsBelow(
  root: BlobRef,
  read: (ref: BlobRef) => Promise<Uint8Array>,
): Promise<BlobRef[]> {
  const directories = new Map([[root.digest, root]])
  const files: BlobRef[] = []
  for (const ref of directories.values()) {
    const directory = new Message(await read(ref))
    for (const file of directory.get(DIRECTORY.files)) files.push(refOf(file.get(FILE_NODE.digest)))
    for (const node of directory.get(DIRECTORY.directories)) {
      const child = refOf(node.get(DIRECTORY_NODE.digest))
      directories.set(child.digest, child)
    }
  }
  return [...directories.values(), ...files]
}
