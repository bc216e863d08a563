/** A parsed value of an option, or undefined where it is out of range. */
export const within = (value: number | undefined, min: number, max: number): number | undefined =>
  value !== undefined && value >= min && value <= max ? value : undefined
