/**
 * Every order of the values. Test a minimum with three members: code that keeps the first, the last or the lower of the
 * last two passes with fewer members, or in a single order.
 */
export function everyOrder<T>(...values: T[]): T[][] {
  if (values.length <= 1) return [values]
  return values.flatMap((first, i) => everyOrder(...values.toSpliced(i, 1)).map(rest => [first, ...rest]))
}
