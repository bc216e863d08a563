/** The buttons and the search field that filter a list. */

interface ListFiltersProps {
  /** What is listed, such as `Jobs`. */
  readonly of: string
  readonly groups: readonly (readonly [name: string, count?: number])[]
  readonly group: string
  readonly sought: string
  readonly onGroup: (group: string) => void
  readonly onSought: (name: string) => void
}

export const ListFilters = ({ of, groups, group, sought, onGroup, onSought }: ListFiltersProps) => (
  <span class="filters">
    <span class="choice" role="group" aria-label="State">
      {groups.map(([one, count]) => (
        <button key={one} type="button" aria-pressed={one === group} onClick={() => onGroup(one)}>
          {count === undefined ? one : `${one} ${count}`}
        </button>
      ))}
    </span>
    <input
      type="search"
      placeholder="Name"
      aria-label={`${of} by name`}
      value={sought}
      onInput={(event) => onSought(event.currentTarget.value)}
    />
  </span>
)
