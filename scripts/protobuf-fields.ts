/**
 * Generates the field tables of the protobuf messages that mesh uses, from the schemas of their projects.
 *
 * Usage: npm run protobuf -- DIRECTORY...
 * The directories are protoc's import path: checkouts of bazelbuild/remote-apis, bazelbuild/bazel, googleapis and
 * gogo/protobuf, and the parent of a checkout of etcd 3.4.
 */
import { execFileSync } from 'node:child_process'
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, relative } from 'node:path'
import {
  createFileRegistry,
  fromBinary,
  ScalarType,
  type DescField,
  type Registry,
} from '@bufbuild/protobuf'
import { FileDescriptorSetSchema } from '@bufbuild/protobuf/wkt'

const SCHEMAS = [
  'build/bazel/remote/asset/v1/remote_asset.proto',
  'google/bytestream/bytestream.proto',
  'google/rpc/error_details.proto',
  'etcd/etcdserver/etcdserverpb/rpc.proto',
  'google/devtools/build/v1/publish_build_event.proto',
  'src/main/java/com/google/devtools/build/lib/buildeventstream/proto/build_event_stream.proto',
]

/** For each generated file, its messages and enums by package. */
const OUTPUTS: Record<string, Record<string, string>> = {
  'src/gateway/reapi/fields.ts': {
    'build.bazel.remote.execution.v2': `Digest Action Command Command.OutputDirectoryFormat
      Command.EnvironmentVariable Platform Platform.Property Directory FileNode DirectoryNode SymlinkNode
      NodeProperties NodeProperty Tree ActionResult OutputFile OutputDirectory OutputSymlink
      ExecutedActionMetadata ExecuteRequest ExecutionPolicy ExecuteResponse ExecuteOperationMetadata
      ExecutionStage.Value GetActionResultRequest UpdateActionResultRequest FindMissingBlobsRequest
      FindMissingBlobsResponse BatchUpdateBlobsRequest BatchUpdateBlobsRequest.Request
      BatchUpdateBlobsResponse BatchUpdateBlobsResponse.Response BatchReadBlobsRequest
      BatchReadBlobsResponse BatchReadBlobsResponse.Response GetTreeRequest GetTreeResponse
      Compressor.Value DigestFunction.Value ServerCapabilities CacheCapabilities
      ActionCacheUpdateCapabilities PriorityCapabilities PriorityCapabilities.PriorityRange
      ExecutionCapabilities RequestMetadata ToolDetails`,
    'build.bazel.remote.asset.v1': 'FetchBlobRequest FetchBlobResponse Qualifier',
    'build.bazel.semver': 'SemVer',
    'google.bytestream': `ReadRequest ReadResponse WriteRequest WriteResponse QueryWriteStatusRequest
      QueryWriteStatusResponse`,
    'google.longrunning': 'Operation GetOperationRequest',
    'google.protobuf': 'Any Duration Timestamp UInt32Value',
    'google.rpc': 'Status PreconditionFailure PreconditionFailure.Violation',
  },
  'src/gateway/bes/service-fields.ts': {
    'google.devtools.build.v1': `PublishBuildToolEventStreamRequest PublishBuildToolEventStreamResponse
      OrderedBuildEvent StreamId BuildEvent`,
  },
  'src/gateway/bes/event-fields.ts': {
    build_event_stream: `BuildEvent BuildEventId BuildEventId.NamedSetOfFilesId
      BuildEventId.TargetCompletedId BuildEventId.ActionCompletedId
      BuildEventId.TestResultId BuildEventId.PatternExpandedId Progress Aborted
      Aborted.AbortReason BuildStarted UnstructuredCommandLine OptionsParsed WorkspaceStatus
      WorkspaceStatus.Item BuildMetadata File NamedSetOfFiles ActionExecuted OutputGroup TargetComplete
      TestStatus TestResult TestResult.ExecutionInfo TestSummary BuildFinished BuildFinished.ExitCode
      BuildMetrics BuildMetrics.ActionSummary BuildMetrics.ActionSummary.RunnerCount
      BuildEventId.ConfigurationId BuildEventId.TestSummaryId Configuration BuildToolLogs`,
  },
  'src/node/roots/etcd-fields.ts': {
    etcdserverpb: `ResponseHeader RangeRequest RangeResponse PutRequest DeleteRangeRequest RequestOp
      Compare Compare.CompareTarget TxnRequest TxnResponse CompactionRequest LeaseGrantRequest
      LeaseKeepAliveRequest LeaseKeepAliveResponse LeaseRevokeRequest AuthenticateRequest
      AuthenticateResponse`,
    mvccpb: 'KeyValue',
  },
}

function compile(directories: readonly string[]): Registry {
  using scratch = mkdtempDisposableSync(join(tmpdir(), 'mesh-protobuf-'))
  const output = join(scratch.path, 'descriptors')
  const includes = directories.map((directory) => `-I${directory}`)
  execFileSync('protoc', [...includes, '--include_imports', `-o${output}`, ...SCHEMAS])
  return createFileRegistry(fromBinary(FileDescriptorSetSchema, readFileSync(output)))
}

const SCALARS: Partial<Record<ScalarType, string>> = {
  [ScalarType.STRING]: 'text',
  [ScalarType.BYTES]: 'bytes',
  [ScalarType.BOOL]: 'bool',
  [ScalarType.INT32]: 'int',
  [ScalarType.INT64]: 'int',
  [ScalarType.UINT32]: 'int',
  [ScalarType.UINT64]: 'int',
}

/** Returns the function of gateway/grpc/protobuf.ts that reads and writes the field. */
function codecOf(field: DescField): string {
  // On the wire, a map is a list of messages.
  if (field.fieldKind === 'map') return 'submessages'
  const single =
    field.scalar === undefined
      ? field.enum === undefined
        ? 'submessage'
        : 'int'
      : SCALARS[field.scalar]
  if (single === undefined) throw new Error(`${field.toString()} has no codec`)
  return field.fieldKind === 'list' ? `${single}s` : single
}

const camelCase = (name: string): string =>
  name.toLowerCase().replaceAll(/_(\w)/g, (_, letter: string) => letter.toUpperCase())

/** Formats an object literal, with as many properties on a line as fit. */
function objectOf(properties: readonly string[]): string {
  const text = properties.join(', ')
  return text.length <= 90
    ? `{ ${text} }`
    : `{\n${`${text},`.replaceAll(/(.{1,120},) ?/g, '  $1\n')}}`
}

function declarationOf(registry: Registry, packageName: string, name: string): string {
  const type = registry.get(`${packageName}.${name}`)
  const constant = name
    .replace(/\.Value$/, '')
    .replaceAll(/\.|(?<=[a-z\d])(?=[A-Z])/g, '_')
    .toUpperCase()
  if (type?.kind === 'enum') {
    const values = type.values.map((value) => `${camelCase(value.name)}: ${value.number}`)
    return `export const ${constant} = ${objectOf(values)} as const`
  }
  if (type?.kind !== 'message') throw new Error(`the schemas have no ${packageName}.${name}`)
  const fields = type.fields.map(
    (field) => `${camelCase(field.name)}: pb.${codecOf(field)}(${field.number})`,
  )
  return `export const ${constant} = ${objectOf(fields)}`
}

const registry = compile(process.argv.slice(2))
for (const [file, packages] of Object.entries(OUTPUTS)) {
  const lines = [
    '/** Field numbers and types of protobuf messages. Generated by scripts/protobuf-fields.ts; do not edit. */',
    `import * as pb from '${relative(dirname(file), 'src/gateway/grpc/protobuf.ts')}'`,
    ...Object.entries(packages).flatMap(([packageName, names]) => [
      `\n// Package ${packageName}.`,
      ...names.split(/\s+/).map((name) => declarationOf(registry, packageName, name)),
    ]),
  ]
  writeFileSync(join(import.meta.dirname, '..', file), `${lines.join('\n')}\n`)
}
