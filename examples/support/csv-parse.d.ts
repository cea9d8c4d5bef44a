// The part of csv-parse that the samples use. This repository does not install the package.
declare module 'csv-parse' {
  import type { Transform } from 'node:stream'

  export function parse(options: {
    columns?: boolean
    bom?: boolean
    skip_empty_lines?: boolean
    cast?: (field: string) => unknown
  }): Transform
}
