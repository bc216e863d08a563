/**
 * Programs that are looked up in a derivation's own PATH.
 *
 * Messages and results list the programs of a host by bare name. So a search has an
 * alias in that form, `NAME+HASH`. A worker that is sent the search reports its result under the alias. If it
 * reports the alias as missing, the program that it has in /usr/bin under the name counts instead.
 */
import * as z from 'zod'
import { sha256 } from '../core/digest.ts'
import { text, ToolName } from '../core/names.ts'

export const SEARCH_PATH_CHARS_MAX = 4096
const HASH_CHARS = 12
/** Maximum length of a program name, so that its alias `NAME+HASH` fits in 64 characters. */
export const SEARCHED_NAME_CHARS_MAX = 63 - HASH_CHARS
const ALIAS = /^(.+)\+[0-9a-f]{12}$/

export const ToolSearch = z.object({
  name: ToolName,
  /** The PATH to search: absolute directories, separated by colons. */
  path: text(SEARCH_PATH_CHARS_MAX),
})
export type ToolSearch = z.infer<typeof ToolSearch>

export const aliasOf = ({ name, path }: ToolSearch): string =>
  `${name}+${sha256(path).slice(0, HASH_CHARS)}`

/** Strips the suffix from `NAME+HASH`, which names a program in a custom PATH. Other names are unchanged. */
export const programNameOf = (tool: string): string =>
  tool.includes('+') ? (ALIAS.exec(tool)?.[1] ?? tool) : tool
