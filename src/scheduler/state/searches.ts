/** Maps tool aliases to their name and PATH (wire/jobs/tool-search.ts), collected from requests and the parent. */
import { BoundedMap } from '../../base/bounded-map.ts'
import { aliasOf, type ToolSearch } from '../../wire/jobs/tool-search.ts'

const SEARCHES_MAX = 4096

export class ToolSearchRegistry {
  readonly #byAlias = new BoundedMap<string, ToolSearch>(SEARCHES_MAX)

  add(searches: Iterable<ToolSearch>): void {
    for (const search of searches) this.#byAlias.setNewest(aliasOf(search), search)
  }

  /** Returns the program name and PATH for each of `tools` that is a known alias. */
  of(tools: Iterable<string>): ToolSearch[] {
    return [...tools].flatMap((tool) => this.#byAlias.get(tool) ?? [])
  }
}
