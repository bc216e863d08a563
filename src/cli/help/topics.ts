/** The help topics of `mesh explain`, other than error codes. */

interface Topic {
  readonly title: string
  /** The topic's text. Paragraphs that start with two spaces are preformatted. */
  readonly paragraphs: readonly string[]
}

export const TOPICS = {
  cross: {
    title: 'building on machines of another system',
    paragraphs: [
      'A derivation runs on machines of its own "system" unless it says how to build on others. A "when" block does that: it lists the additional inputs for machines of another system, usually a cross compiler, and the environment that makes the builder use it.',
      `  mesh = 1

  [derivation.hello]
  system = "aarch64-linux"                # what the outputs are for
  builder = "/bin/sh"
  args = ["-c", "$CC -o $out hello.c"]
  inputs."hello.c" = { path = "./hello.c" }
  env = { CC = "gcc" }

  [[derivation.hello.when]]
  host = "x86_64-linux"                   # a machine that may build it as well
  inputs.toolchain = { path = "./cross-gcc" }
  env = { CC = "/build/in/toolchain/bin/aarch64-linux-gnu-gcc" }`,
      'An input is at /build/in/NAME. Only a shell knows it as $NAME: nothing expands variables in "env".',
      'With the block all machines of that system match. Each variant has its own action cache entry; "mesh jobs --json" shows which one was used. With "needs.host" only the machines named there are used, regardless of the blocks.',
    ],
  },
} as const satisfies Record<string, Topic>

export function isTopic(text: string): text is keyof typeof TOPICS {
  return Object.hasOwn(TOPICS, text)
}
