import { type Claim, claimBound } from '../segments/catalog/chain.js'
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
  const { header, id, fileBytes, compressedBytes } = last.file
  if (id < manifest.newestId || compressedBytes !== undefined) return toTarget(last)
  const claims: Claim[] = isManifestRebuilt ? [] : [{ ...manifest.recoveryPoint, epoch: manifest.epochs.at(-1)! }]
  if (watermark !== undefined) claims.push(watermark)
  const linked = links.map(link => link.file)
  const bounds = claims.map(claim => claimBound(claim, linked))
  const proven = {
    offset: Math.max(header.publishedEnd, ...bounds.map(bound => bound.offset)),
    lastIndex: Math.max(firstIndex - 1, header.publishedLastIndex, ...bounds.map(bound => bound.lastIndex)),
  }
  return { ...toTarget(last), limit: fileBytes, proven, sealed: false }
}
