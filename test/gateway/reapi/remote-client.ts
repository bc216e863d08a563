/** A Remote Execution API client for tests, with control over each field. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { constants } from 'node:http2'
import {
  encode,
  Message,
  submessage,
  set,
  text as textField,
  type FieldWriter,
} from '../../../src/gateway/grpc/protobuf.ts'
import * as m from '../../../src/gateway/reapi/messages.ts'
import { refOfBytes } from '../../../src/wire/core/digest.ts'
import { connectTo, framed, type Answer, type GrpcClient } from './grpc-client.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

export const CAS = `/${m.REAPI_PACKAGE}.ContentAddressableStorage`
const PATH = encode(
  set(proto.PLATFORM_PROPERTY.name, 'PATH'),
  set(proto.PLATFORM_PROPERTY.value, '/usr/bin:/bin'),
)

/** An input tree. A string is a file's content, and a one-element list a symlink's target. */
export interface Files {
  readonly [name: string]: string | Files | readonly [link: string]
}

export interface ActionOptions {
  readonly inputs?: Files
  readonly outputs?: readonly string[]
  readonly command?: readonly FieldWriter[]
  readonly action?: readonly FieldWriter[]
}

export interface Executed {
  readonly name: string
  readonly status: number
  readonly message: string
  readonly isCached: boolean
  readonly exitCode: number
  readonly stdout: string
  readonly stderr: string
  /** By path: the text of each file, those in directories too, or `-> TARGET`. */
  readonly outputs: Record<string, string>
  readonly result: Message
}

/** What Bazel sends with each call for a genrule `//app:main`. */
export function invocationHeaders(id: string): Record<string, string> {
  const metadata = encode(
    set(submessage(1), encode(set(textField(1), 'bazel'), set(textField(2), '8.0.0'))),
    set(textField(3), id),
    set(textField(5), 'Genrule'),
    set(textField(6), '//app:main'),
  )
  return { [`${m.REAPI_PACKAGE}.requestmetadata-bin`]: Buffer.from(metadata).toString('base64') }
}

/** A call of `Execute` that is under way. */
export interface Begun {
  readonly name: string
  untilStage(stage: number): Promise<void>
  giveUp(): Promise<void>
}

export class RemoteClient implements AsyncDisposable {
  readonly grpc: GrpcClient
  /** The instance name of reads, lookups and executions. */
  instance = ''
  /** If false, an execution leaves `outputs` empty, like `--remote_download_minimal`. */
  readsOutputs = true
  readonly #headers: Readonly<Record<string, string>> | undefined

  constructor(url: string, headers?: Readonly<Record<string, string>>) {
    this.grpc = connectTo(url, headers)
    this.#headers = headers
  }

  /** Returns the `Digest`. */
  async put(data: Uint8Array): Promise<Uint8Array> {
    const digest = m.digestMessage(refOfBytes(data))
    const one = encode(
      set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.digest, digest),
      set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.data, data),
    )
    const answer = await this.grpc.call(
      `${CAS}/BatchUpdateBlobs`,
      encode(set(proto.BATCH_UPDATE_BLOBS_REQUEST.requests, [one])),
    )
    assert.equal(answer.status, 0, answer.text)
    return digest
  }

  async read(digest: Message | undefined): Promise<Buffer> {
    const { digest: hash, size } = m.blobRefOfDigest(digest)
    const request = encode(
      set(
        proto.READ_REQUEST.resourceName,
        `${this.instance && `${this.instance}/`}blobs/${hash}/${size}`,
      ),
    )
    const { status, text, messages } = await this.grpc.call(
      '/google.bytestream.ByteStream/Read',
      request,
    )
    assert.equal(status, 0, text)
    return Buffer.concat(messages.map((bytes) => new Message(bytes).get(proto.READ_RESPONSE.data)))
  }

  async directory(files: Files): Promise<Uint8Array> {
    const [plain, directories, links]: [Uint8Array[], Uint8Array[], Uint8Array[]] = [[], [], []]
    for (const [name, value] of Object.entries(files)) {
      const named = set(proto.FILE_NODE.name, name)
      if (typeof value === 'string')
        plain.push(encode(named, set(proto.FILE_NODE.digest, await this.put(Buffer.from(value)))))
      else if (isLink(value)) links.push(encode(named, set(proto.SYMLINK_NODE.target, value[0])))
      else
        directories.push(
          encode(named, set(proto.DIRECTORY_NODE.digest, await this.directory(value))),
        )
    }
    return this.put(
      encode(
        set(proto.DIRECTORY.files, plain),
        set(proto.DIRECTORY.directories, directories),
        set(proto.DIRECTORY.symlinks, links),
      ),
    )
  }

  /** Uploads an action that runs the shell text, and returns its `Digest`. */
  async action(
    script: string,
    { inputs = {}, outputs = [], command = [], action = [] }: ActionOptions = {},
  ): Promise<Uint8Array> {
    const words = set(proto.COMMAND.arguments, ['/bin/sh', '-c', script])
    const bytes = encode(
      words,
      set(proto.COMMAND.environmentVariables, [PATH]),
      set(proto.COMMAND.outputPaths, outputs),
      ...command,
    )
    const root = await this.directory(inputs)
    return this.put(
      encode(
        set(proto.ACTION.commandDigest, await this.put(bytes)),
        set(proto.ACTION.inputRootDigest, root),
        ...action,
      ),
    )
  }

  async run(script: string, options?: ActionOptions): Promise<Executed> {
    return this.execute(await this.action(script, options))
  }

  async execute(action: Uint8Array, ...fields: readonly FieldWriter[]): Promise<Executed> {
    const answer = await this.grpc.call(
      `/${m.REAPI_PACKAGE}.Execution/Execute`,
      encode(
        set(proto.EXECUTE_REQUEST.actionDigest, action),
        set(m.INSTANCE_NAME_FIELD, this.instance),
        ...fields,
      ),
    )
    return this.#executed(answer)
  }

  /** Resolves when the operation has a name. */
  async begin(action: Uint8Array): Promise<Begun> {
    const stream = this.grpc.session.request({
      ':method': 'POST',
      ':path': `/${m.REAPI_PACKAGE}.Execution/Execute`,
      ...this.#headers,
    })
    stream
      .on('error', () => undefined)
      .end(framed(encode(set(proto.EXECUTE_REQUEST.actionDigest, action))))
    let unread = Buffer.alloc(0)
    stream.on('data', (piece: Buffer) => (unread = Buffer.concat([unread, piece])))
    const next = async (): Promise<Message> => {
      while (unread.byteLength < 5 || unread.byteLength < 5 + unread.readUInt32BE(1))
        await once(stream, 'data')
      const message = unread.subarray(5, 5 + unread.readUInt32BE(1))
      unread = unread.subarray(5 + message.byteLength)
      return new Message(message)
    }
    const stageOf = (operation: Message): number =>
      new Message(operation.get(proto.OPERATION.metadata)?.get(proto.ANY.value) ?? encode()).get(
        proto.EXECUTE_OPERATION_METADATA.stage,
      )
    let last = await next()
    return {
      name: last.get(proto.OPERATION.name),
      async untilStage(stage) {
        while (stageOf(last) !== stage) last = await next()
      },
      giveUp: async () => {
        stream.close(constants.NGHTTP2_CANCEL)
        // The answer to a later call shows that the node has seen the reset.
        await this.put(encode())
      },
    }
  }

  async wait(name: string): Promise<Executed> {
    const request = encode(set(proto.GET_OPERATION_REQUEST.name, name))
    return this.#executed(
      await this.grpc.call(`/${m.REAPI_PACKAGE}.Execution/WaitExecution`, request),
    )
  }

  async #executed(answer: Answer): Promise<Executed> {
    const operation = new Message(answer.messages.at(-1) ?? encode())
    const response = new Message(
      operation.get(proto.OPERATION.response)?.get(proto.ANY.value) ?? encode(),
    )
    const status = response.get(proto.EXECUTE_RESPONSE.status)
    const result = response.get(proto.EXECUTE_RESPONSE.result) ?? new Message(encode())
    return {
      name: operation.get(proto.OPERATION.name),
      status: answer.status || (status?.get(proto.STATUS.code) ?? 0),
      message: answer.text || (status?.get(proto.STATUS.message) ?? ''),
      isCached: response.get(proto.EXECUTE_RESPONSE.cachedResult),
      exitCode: result.get(proto.ACTION_RESULT.exitCode),
      stdout: String(await this.read(result.get(proto.ACTION_RESULT.stdoutDigest))),
      stderr: String(await this.read(result.get(proto.ACTION_RESULT.stderrDigest))),
      outputs: this.readsOutputs ? await this.outputsOf(result) : {},
      result,
    }
  }

  /** The outputs in the action cache; undefined for a miss. */
  async cached(action: Uint8Array): Promise<Executed['outputs'] | undefined> {
    const request = encode(
      set(proto.GET_ACTION_RESULT_REQUEST.actionDigest, action),
      set(m.INSTANCE_NAME_FIELD, this.instance),
    )
    const { messages } = await this.grpc.call(
      `/${m.REAPI_PACKAGE}.ActionCache/GetActionResult`,
      request,
    )
    return messages[0] && this.outputsOf(new Message(messages[0]))
  }

  async outputsOf(result: Message): Promise<Executed['outputs']> {
    const outputs: Executed['outputs'] = {}
    const add = async (files: Message[], links: Message[], prefix: string): Promise<void> => {
      for (const file of files)
        outputs[prefix + file.get(proto.FILE_NODE.name)] = String(
          await this.read(file.get(proto.FILE_NODE.digest)),
        )
      for (const link of links)
        outputs[prefix + link.get(proto.SYMLINK_NODE.name)] =
          `-> ${link.get(proto.SYMLINK_NODE.target)}`
    }
    await add(
      result.get(proto.ACTION_RESULT.outputFiles),
      result.get(proto.ACTION_RESULT.outputSymlinks),
      '',
    )
    for (const output of result.get(proto.ACTION_RESULT.outputDirectories)) {
      const tree = new Message(await this.read(output.get(proto.OUTPUT_DIRECTORY.treeDigest)))
      const children = new Map(
        tree.get(proto.TREE.children).map((child) => [refOfBytes(child.encoded).digest, child]),
      )
      const walk = async (directory: Message | undefined, prefix: string): Promise<void> => {
        assert(directory !== undefined)
        await add(
          directory.get(proto.DIRECTORY.files),
          directory.get(proto.DIRECTORY.symlinks),
          prefix,
        )
        for (const node of directory.get(proto.DIRECTORY.directories))
          await walk(
            children.get(m.blobRefOfDigest(node.get(proto.DIRECTORY_NODE.digest)).digest),
            `${prefix}${node.get(proto.DIRECTORY_NODE.name)}/`,
          )
      }
      await walk(tree.get(proto.TREE.root), `${output.get(proto.OUTPUT_DIRECTORY.path)}/`)
    }
    return outputs
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve(this.grpc[Symbol.asyncDispose]())
  }
}

const isLink = (value: Files[string]): value is readonly [string] => Array.isArray(value)
