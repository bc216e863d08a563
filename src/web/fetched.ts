/** A hook for responses that `/api/live` does not serve. */
import { useEffect, useState } from 'preact/hooks'
import type { Problem } from '../wire/api/api.ts'
import { problemOf } from './api.ts'

interface Fetched<T> {
  readonly value?: T
  readonly problem?: Problem
}

/** Loads `path` whenever it or `version` changes, and keeps the previous result meanwhile. */
export function useFetched<T, Path extends string>(
  load: (path: Path) => Promise<T>,
  path: Path,
  version = '',
): Fetched<T> {
  const [result, setResult] = useState<Fetched<T>>({})
  useEffect(() => {
    let isCurrent = true
    load(path).then(
      (value) => isCurrent && setResult({ value }),
      (error: unknown) => isCurrent && setResult({ problem: problemOf(error) }),
    )
    return () => {
      isCurrent = false
    }
  }, [path, version])
  return result
}
