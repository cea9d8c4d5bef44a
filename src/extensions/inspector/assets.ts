import page from '../../../build/inspector-page.json' with { type: 'json' }

/** The Brotli-compressed static files that scripts/inspector-page.mjs generates. The HTML page has the name `''`. */
export const ASSETS: ReadonlyMap<string, { type: string; base64: string }> = new Map(Object.entries(page.files))
