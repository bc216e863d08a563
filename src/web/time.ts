/** The dashboard's only access to the browser's clock and timers. */

export const now = (): number => Date.now()

export function every(ms: number, run: () => void): Disposable {
  const timer = setInterval(run, ms)
  return { [Symbol.dispose]: () => clearInterval(timer) }
}

export function later(ms: number, run: () => void): Disposable {
  const timer = setTimeout(run, ms)
  return { [Symbol.dispose]: () => clearTimeout(timer) }
}
