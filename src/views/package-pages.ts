/** Reads all pages of a list of packages. */
import type { PackagePage, PackageRow } from '../wire/api/sets.ts'

const ORDER = ['failed', 'blocked', 'unknown', 'succeeded']

/** Failures come first, and among them those that block the most. */
export async function allPackages(
  pageAt: (from: number) => Promise<PackagePage>,
): Promise<PackageRow[]> {
  const pages: PackageRow[][] = []
  for (let from: number | undefined = 0; from !== undefined;) {
    const page: PackagePage = await pageAt(from)
    pages.push(page.packages)
    from = page.next
  }
  return pages
    .flat()
    .toSorted(
      (a, b) =>
        ORDER.indexOf(a.outcome) - ORDER.indexOf(b.outcome) ||
        b.blocks - a.blocks ||
        (a.name < b.name ? -1 : 1),
    )
}
