import { followLinks, type Link, type LinkFinding } from '../segments/catalog/links.js'
import type { Survey } from './survey.js'

/** The segment chain of a possibly corrupt log. */
export interface Lineage {
  /** Oldest first. */
  links: Link[]
  firstIndex: number
  /** Problems in the chain, except those that the content scan also reports. */
  problems: LinkFinding[]
}

/** Builds the chain with the same rules as openWal(), but collects problems instead of throwing. */
export function traceLineage({ files, manifest, isManifestRebuilt }: Survey): Lineage {
  const walk = followLinks(files, manifest, { beginsAnywhere: isManifestRebuilt })
  const problems: LinkFinding[] = []
  let step = walk.next()
  for (; !step.done; step = walk.next()) problems.push(step.value)
  return {
    links: step.value.links,
    firstIndex: step.value.firstIndex,
    problems: problems.filter(({ showsInContent }) => showsInContent !== true),
  }
}
