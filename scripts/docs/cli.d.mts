/** Path of docs/reference/cli.md. */
export const PAGE: string
/** What it should hold. */
export function page(): string
