import { Converter, ReflectionKind } from 'typedoc'
import { pages } from './pages.mjs'

/**
 * A TypeDoc plugin that names each page after its first heading, and groups the pages as the index does. TypeDoc would
 * use the file name unless a page has front matter, which GitHub prints as a table.
 */
export function load({ converter }) {
  converter.on(Converter.EVENT_RESOLVE_BEGIN, ({ project }) => {
    for (const document of project.getReflectionsByKind(ReflectionKind.Document)) {
      const { title, part } = pages.find(({ path }) => path === project.files.getReflectionPath(document))
      document.name = title
      document.frontmatter.group = part
    }
  })
}
