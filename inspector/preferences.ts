export const CHOICES = {
  zone: [...new Set(['UTC', Intl.DateTimeFormat().resolvedOptions().timeZone])],
  theme: ['System theme', 'Light', 'Dark'],
}
export type Preference = keyof typeof CHOICES

export const systemDark = matchMedia('(prefers-color-scheme: dark)')
export const preferences = { zone: load('zone'), theme: load('theme') }
document.documentElement.dataset['theme'] = preferences.theme

function load(name: Preference): string {
  const fallback = CHOICES[name][0]!
  try {
    return CHOICES[name].find(choice => choice === localStorage.getItem(`walrus-${name}`)) ?? fallback
  } catch {
    return fallback
  }
}

export function setPreference(name: Preference, value: string): void {
  preferences[name] = value
  document.documentElement.dataset['theme'] = preferences.theme
  try {
    localStorage.setItem(`walrus-${name}`, value)
  } catch {
    // Storage is disabled, so the choice lasts until the page is reloaded.
  }
}
