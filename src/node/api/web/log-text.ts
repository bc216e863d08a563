/** Renders a log as plain text for browsers, without terminal control sequences. */
import { stripVTControlCharacters } from 'node:util'
import { LogDecoder } from '../../../wire/logs/log-record.ts'

export async function* logAsPlainText(log: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const records = new LogDecoder()
  const text = new TextDecoder()
  for await (const bytes of log) {
    const texts = records.push(bytes).map((record) => {
      const decoded = text.decode(record.bytes, { stream: true })
      return record.stream === 'mesh' ? `mesh: ${decoded}` : decoded
    })
    yield Buffer.from(stripVTControlCharacters(texts.join('')))
  }
}
