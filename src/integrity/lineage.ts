import { followLinks, type Link, type LinkFinding } from '../segments/catalog/links.js'
import type { Survey } from './survey.js'

/** The segment chain of a possibly corrupt log. */
export interface Lineage {
  /** Oldest first. */
  links: Link[]
  firstIndex: number
  /** Problems in the chain, except those that the content scan also reports. */
  noted: LinkFinding[]
}

/** Builds the chain with the same rules as openWal(), but collects problems instead of throwing. */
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
