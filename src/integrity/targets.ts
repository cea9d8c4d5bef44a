import { claimsOf, provenBound } from '../segments/catalog/chain.js'
import type { Link } from '../segments/catalog/links.js'
import type { Lineage } from './lineage.js'
import type { Survey } from './survey.js'
import type { Target } from './verify-segment.js'

/** Lists the segments to verify, each with its known durable extent. */
export function listTargets(survey: Survey, { links, firstIndex }: Lineage): Target[] {
  return links.map((link, i) => (i === links.length - 1 ? lastTarget(survey, links, firstIndex) : toTarget(link)))
}

/** Describes a sealed segment. If its successor is missing, the end is unknown, but all of its content was durable. */
function toTarget({ file, successor }: Link): Target {
  const { path, header, contentStart, fileBytes } = file
  const common = { path, header, contentStart, proven: { offset: 0, lastIndex: 0 }, sealed: true }
  if (successor?.predecessor === undefined) return { ...common, limit: fileBytes, knownEnd: undefined }
  const { endOffset, lastIndex, commitCrc } = successor.predecessor
  // The recorded offset is untrusted, so cap it at the file size.
  return { ...common, limit: Math.min(endOffset, fileBytes), knownEnd: { lastIndex, commitCrc, endOffset } }
}

function lastTarget(
  { manifest, watermark, isManifestRebuilt }: Survey,
  links: readonly Link[],
  firstIndex: number,
): Target {
  const last = links.at(-1)!
  const { id, fileBytes, compressedBytes } = last.file
  if (id < manifest.newestId || compressedBytes !== undefined) return toTarget(last)
  // A rebuilt manifest proves nothing, and has no watermark.
  const claims = isManifestRebuilt ? [] : claimsOf(manifest, watermark)
  const linked = links.map(link => link.file)
  const { offset, lastIndex } = provenBound(claims, linked)
  const proven = { offset, lastIndex: Math.max(firstIndex - 1, lastIndex) }
  return { ...toTarget(last), limit: fileBytes, proven, sealed: false }
}
