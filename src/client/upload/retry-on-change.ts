/** Reads the inputs again if one changes while they are hashed or uploaded, before anything is submitted. */
import { FileChangedError } from '../../files/file-errors.ts'

const TRIES_MAX = 5

export async function retryIfInputsChange<T>(
  readAndSend: () => Promise<T>,
  onNotice: (text: string) => void,
): Promise<T> {
  for (let tries = 1; ; tries += 1)
    try {
      return await readAndSend()
    } catch (error) {
      if (!(error instanceof FileChangedError) || tries === TRIES_MAX) throw error
      onNotice(`${error.message}: the inputs are read again`)
    }
}
