import { followLinks, type Link, type LinkFinding } from '../segments/catalog/links.js'
import type { Survey } from './survey.js'

/** The segments that make up a damaged log, as far as the links between them can be followed. */
export interface Lineage {
  /** Oldest first. */
  links: Link[]
  firstIndex: number
  /** What the links show; what reading the content shows too is not among it. */
  noted: LinkFinding[]
}

/** Follows the links by the same rules as opening does, but notes what is wrong and goes on. */
export function traceLineage({ files, manifest, isManifestRebuilt }: Survey): Lineage {
  const walk = followLinks(files, manifest, { beginsAnywhere: isManifestRebuilt })
  const noted: LinkFinding[] = []
  let step = walk.next()
  for (; !step.done; step = walk.next()) noted.push(step.value)
  return {
    links: step.value.links,
    firstIndex: step.value.firstIndex,
    noted: noted.filter(({ showsInContent }) => showsInContent !== true),
  }
}
