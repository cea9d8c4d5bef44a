/** Replaces line breaks and control characters, with which a foreign text could forge log lines or control a terminal. */
export function oneLine(text: string): string {
  return text.replace(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]+/gu, ' ')
}
