// The part of csv-parse that the samples use. This repository does not install the package.
declare module 'csv-parse/sync' {
  export function parse(
    input: Buffer,
    options: {
      columns?: boolean
      bom?: boolean
      skip_empty_lines?: boolean
      cast?: (field: string) => unknown
    },
  ): unknown[]
}
