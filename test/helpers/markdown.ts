/** Returns a Markdown document without its code blocks. */
export function proseOf(markdown: string): string {
  return markdown.replace(/^```.*?^```/gms, '')
}

/** Returns the relative link targets of a Markdown document, with their anchors. */
export function linksOf(markdown: string): string[] {
  const targets = Array.from(proseOf(markdown).matchAll(/\]\(([^)\s]+)\)/g), match => match[1]!)
  return targets.filter(target => !/^[a-z]+:/.test(target))
}
