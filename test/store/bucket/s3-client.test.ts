/** The S3 client lets the server verify each upload. */
import assert from 'node:assert/strict'
import { hash } from 'node:crypto'
import { test } from 'node:test'
import { serve } from '../../support/http-server.ts'
import { openObjects } from '../../support/s3-server.ts'
import { never } from '../support.ts'

test('s3-client: an upload that is damaged on the way fails by its checksum', async () => {
  let isDamaged = false
  // As in S3, the checksum is optional.
  using server = await serve((request, response) => {
    const pieces: Buffer[] = []
    request.on('data', (bytes: Buffer) => pieces.push(bytes))
    request.on('end', () => {
      const body = Buffer.concat(pieces)
      const checksum = request.headers['content-md5']
      const found = hash('md5', isDamaged ? body.fill(0) : body, 'base64')
      if (checksum === undefined || checksum === found) response.end()
      else response.writeHead(400).end('<Error><Code>BadDigest</Code></Error>')
    })
  })
  await using objects = openObjects(server.origin, 'bucket')
  const buffers = [Buffer.from('head'), Buffer.alloc(300_000, 'body')]
  await objects.put('whole', buffers, never)
  isDamaged = true
  await assert.rejects(objects.put('damaged', buffers, never), /BadDigest/)
})
