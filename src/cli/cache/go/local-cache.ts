/**
 * The files that the go command reads. Go needs a file for each object that it puts, so a directory that is full, read-only
 * or badly configured is replaced by a temporary one for the rest of the run.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { isDiskFull, MeshError, messageOf } from '../../../base/errors.ts'
import { lazyResource } from '../../../base/lazy-resource.ts'
import { parseSize } from '../../../base/units.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { cacheDirectoryOf } from '../../../client/invocation/user-cache.ts'
import {
  acquireCacheGeneration,
  removeOldGenerations,
  type CacheGenerationHandle,
} from './generations.ts'
import { ObjectFiles, type GoObject, type IncomingObject } from './object-files.ts'

const GO_CACHE_BYTES_DEFAULT = 5 * 1024 ** 3

export interface LocalGoCache extends AsyncDisposable {
  find(action: string): GoObject | undefined
  /** Stores an object. Throws MESH0502 for a digest mismatch, and passes on stream and disk errors. */
  add(action: string, incoming: IncomingObject): Promise<GoObject>
}

/** Opens the cache, reporting problems through `tell`. Never throws. */
export async function openLocalCache(
  { clock, env }: Pick<Context, 'clock' | 'env'>,
  { scope, tell }: { readonly scope: string; readonly tell: (text: string) => void },
): Promise<LocalGoCache> {
  let run: CacheGenerationHandle | undefined
  let kept: ObjectFiles | undefined
  let isWritable = true
  let trimmed: Promise<void> | undefined
  const giveUp = (reason: string): void => {
    if (isWritable) tell(`objects are not kept for later builds: ${reason}`)
    isWritable = false
  }
  try {
    const directory = cacheDirectoryOf(env, { variable: 'MESH_GO_CACHE', name: 'go' })
    run = await acquireCacheGeneration(directory, bytesMaxOf(env))
    kept = new ObjectFiles(run, scope)
    trimmed = removeOldGenerations(clock, directory).catch((error: unknown) =>
      tell(`old files were not removed: ${messageOf(error)}`),
    )
  } catch (error) {
    giveUp(messageOf(error))
  }
  let spareFiles: ObjectFiles | undefined
  const spare = lazyResource(async () => {
    const directory = await mkdtemp(join(tmpdir(), 'mesh-go-'))
    const files = new ObjectFiles(await acquireCacheGeneration(directory, Infinity), scope)
    spareFiles = files
    return { directory, files }
  })
  return {
    find(action) {
      try {
        return spareFiles?.find(action) ?? kept?.find(action)
      } catch (error) {
        giveUp(messageOf(error))
        return undefined
      }
    },
    async add(action, incoming) {
      try {
        if (isWritable && kept?.hasRoomFor(incoming.size) === false)
          giveUp(`the disk of ${run?.current} is full`)
      } catch (error) {
        giveUp(messageOf(error))
      }
      try {
        const files = isWritable && kept !== undefined ? kept : (await spare.get()).files
        return await files.add(action, incoming)
      } catch (error) {
        if (isDiskFull(error)) giveUp(messageOf(error))
        throw error
      }
    },
    async [Symbol.asyncDispose]() {
      run?.[Symbol.dispose]()
      await trimmed
      const temporary = await spare.ifOpen()
      if (temporary !== undefined) await rm(temporary.directory, { recursive: true, force: true })
    },
  }
}

function bytesMaxOf({ MESH_GO_CACHE_SIZE: text = '' }: Context['env']): number {
  const bytes = text === '' ? GO_CACHE_BYTES_DEFAULT : parseSize(text)
  if (bytes !== undefined) return bytes
  throw new MeshError('MESH0002', `MESH_GO_CACHE_SIZE=${text}: expected a size such as 5GiB`)
}
