import { Converter, ReflectionKind } from 'typedoc'

/** The sidebar's sections, by the folder of a page. */
const SECTIONS = { guides: 'Guides', operations: 'Operations', reference: 'Reference', internals: 'Internals' }
/** The guides to whole jobs, which get a section before the other guides. */
const JOBS = [
  'projections',
  'store-and-forward',
  'webhooks',
  'exactly-once-ingestion',
  'durable-in-memory-state',
  'event-sourced-service',
]

/**
 * A TypeDoc plugin that names each page after its first heading and groups the pages by folder. TypeDoc would use the
 * file name unless a page has front matter, which GitHub prints as a table.
 */
export function load({ converter }) {
  converter.on(Converter.EVENT_RESOLVE_BEGIN, ({ project }) => {
    for (const page of project.getReflectionsByKind(ReflectionKind.Document)) {
      const [folder, name] = page.name.split('/')
      // TypeDoc splits the text at inline code, which a title in the sidebar cannot show.
      const heading = /^# (.+)/.exec(page.content.map(({ text }) => text).join(''))
      if (heading === null) throw new Error(`${page.name} does not start with a heading`)
      page.name = heading[1].replaceAll('`', '')
      page.frontmatter.group = JOBS.includes(name) ? 'Jobs' : (SECTIONS[folder] ?? 'Start here')
    }
  })
}
