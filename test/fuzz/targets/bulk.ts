/** The frames of bulk connections. */
import {
  decodeRangeRequest,
  encodeRangeRequest,
  FRAME_TYPE,
  frameOf,
  FrameReader,
} from '../../../src/store/bulk/frames.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { BYTES, type Decoder } from '../target.ts'

const GET = encodeRangeRequest({ digest: sha256('blob'), offset: 1, length: 5, bytesPerS: 1e6 })

export const BULK: readonly Decoder[] = [
  {
    name: 'bulk-frames',
    form: BYTES,
    samples: [
      Buffer.concat([
        frameOf(FRAME_TYPE.get, 1, GET),
        frameOf(FRAME_TYPE.data, 1, Buffer.from('bytes')),
        frameOf(FRAME_TYPE.cancel, 1),
      ]),
    ],
    run: (bytes) =>
      new FrameReader(
        (type, _request, body) => type === FRAME_TYPE.get && decodeRangeRequest(body),
      ).add(Buffer.from(bytes)),
  },
]
