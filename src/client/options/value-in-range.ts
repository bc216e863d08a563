/** Range check for parsed option values: returns undefined if the value is out of range. */
export const valueIfInRange = (
  value: number | undefined,
  min: number,
  max: number,
): number | undefined => (value !== undefined && value >= min && value <= max ? value : undefined)
