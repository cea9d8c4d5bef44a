import { useEffect, useRef } from 'preact/hooks'
import uPlot from 'uplot'
import { formatBytes, formatCount, formatTime } from './format.js'
import { preferences, systemDark } from './preferences.js'

export interface Line {
  label: string
  values: (number | null)[]
}

interface PlotProps {
  title: string
  /** Milliseconds since the Unix epoch. */
  times: number[]
  lines: Line[]
  unit: keyof typeof UNITS
  /** Shown while every sample is zero or missing. */
  idleLabel?: string
}

const HEIGHT = 170
const MIN_SECONDS = 30

/** `minRange` and `incrs` keep an idle chart from showing fractional or repeated labels. */
const UNITS = {
  count: { format: formatCount, minRange: 10, incrs: powers(10, 16).flatMap(step => [step, 2 * step, 5 * step]) },
  bytes: { format: formatBytes, minRange: 1024, incrs: powers(2, 53) },
  ms: { format: (ms: number) => `${Number(ms.toPrecision(3))} ms`, minRange: 1, incrs: undefined },
}

function powers(base: number, length: number): number[] {
  return Array.from({ length }, (_, exponent) => base ** exponent)
}

export function Plot({ title, times, lines, unit, idleLabel = 'No activity' }: PlotProps) {
  const container = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot>(undefined)
  const labels = lines.map(({ label }) => label).join('\n')
  const data: uPlot.AlignedData = [times.map(time => time / 1000), ...lines.map(({ values }) => values)]
  useEffect(() => {
    const element = container.current!
    plot.current = new uPlot(plotOptions(lines, unit, element), data, element)
    const observer = new ResizeObserver(() => plot.current?.setSize({ width: element.clientWidth, height: HEIGHT }))
    observer.observe(element)
    return () => {
      observer.disconnect()
      plot.current?.destroy()
    }
  }, [labels, preferences.theme, preferences.zone, systemDark.matches])
  useEffect(() => plot.current?.setData(data), [times, lines])
  return (
    <figure class="card plot">
      <figcaption>
        <h2>{title}</h2>
        <span class="dim">
          {times.length > 0 && !lines.some(({ values }) => values.some(Boolean)) && `${idleLabel} · `}
          {preferences.zone}
        </span>
      </figcaption>
      <div ref={container} role="img" aria-label={title} />
    </figure>
  )
}

function plotOptions(lines: Line[], unit: PlotProps['unit'], element: HTMLElement): uPlot.Options {
  const { format, minRange, incrs } = UNITS[unit]
  // A canvas cannot resolve light-dark(), so read the computed color from an element.
  const color = (name: string) => {
    element.style.outlineColor = `var(--${name})`
    return getComputedStyle(element).outlineColor
  }
  const clock = (seconds: number) => formatTime(seconds * 1000).slice(11, 19)
  // The legend shows the latest sample unless the pointer is over the chart.
  const legend =
    (text: (value: number) => string): uPlot.Series.Value =>
    ({ data }, hovered, series, index) => {
      const value = index == null ? data[series]?.at(-1) : hovered
      return value == null ? '–' : text(value)
    }
  const axis = { stroke: color('dim'), grid: { stroke: color('line'), width: 1 }, ticks: { show: false } }
  return {
    width: element.clientWidth,
    height: HEIGHT,
    cursor: { y: false, drag: { x: false }, points: { size: 6 } },
    hooks: { draw: [plot => plot.setLegend({})] },
    scales: {
      x: {
        range: ({ data: [times] }) => {
          const end = times?.at(-1) ?? Date.now() / 1000
          return [Math.min(times?.[0] ?? end, end - MIN_SECONDS), end]
        },
      },
      y: { range: (_plot, _min, max) => [0, Math.max(minRange, (max ?? 0) * 1.1)] },
    },
    axes: [
      { ...axis, size: 28, space: 90, values: (_, ticks) => ticks.map(clock) },
      { ...axis, size: 74, space: 24, ...(incrs && { incrs }), values: (_, ticks) => ticks.map(format) },
    ],
    series: [
      { value: legend(clock) },
      ...lines.map(({ label }, i) => ({
        label,
        stroke: color(`series-${i % 6}`),
        width: 1.75,
        points: { show: unit === 'ms', size: 3 },
        value: legend(format),
      })),
    ],
  }
}
