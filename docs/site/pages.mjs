import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'

const index = new URL('../README.md', import.meta.url)

function pageAt(link, part) {
  const path = fileURLToPath(new URL(link, index))
  const heading = /^# (.+)/.exec(readFileSync(path, 'utf8'))
  if (heading === null) throw new Error(`${path} does not start with a heading`)
  // A title in the sidebar cannot show inline code.
  return { path, part, title: heading[1].replaceAll('`', '') }
}

function pagesOf(section) {
  const [part] = section.split('\n')
  return Array.from(section.matchAll(/\]\(([^)#]+\.md)\)/g), ([, link]) => pageAt(link, part))
}

const [, ...sections] = readFileSync(index, 'utf8').split(/^## /m)

/** The index and the pages that it lists, in its order. `part` is the heading that a page is listed under. */
export const pages = [pageAt('README.md', 'Start'), ...sections.flatMap(pagesOf)]
