// Draws charts with uPlot, which is loaded before this script. Each is a `figure` with its numbers in `data-chart`: see
// parts/charts.rs. `ui.js` loads the figures, and replaces them from time to time.

{
  /**
   * @typedef {object} ChartData
   * @property {'cores' | 'bytes' | 'rate' | 'millis' | 'count'} unit
   * @property {number[]} times In seconds.
   * @property {[number, number]} span The times at both ends of the axis.
   * @property {{name: string, tone: number, values: (number | null)[]}[]} lines
   * @property {(number | null)[] | null} reserved
   * @property {{at: number, kind: string, text: string}[]} marks
   */

  const { uPlot } = /** @type {any} */ (globalThis);
  const stepped = uPlot.paths.stepped({ align: 1 });
  const HEIGHT = 170;
  /** Distance in pixels from which the mouse points at a mark. */
  const MARK_REACH = 8;
  /** Number of lines that a legend names. Of more it has only the one that the mouse points at. */
  const NAMED_MAX = 6;
  const [MIB, GIB] = [2 ** 20, 2 ** 30];

  /** @param {number} value */
  const short = (value) => String(Number(value.toPrecision(3)));
  /** @type {Record<ChartData['unit'], (value: number) => string>} */
  const FORMATS = {
    cores: (value) => `${short(value)} CPU`,
    count: short,
    bytes: (value) => (value < GIB ? `${short(value / MIB)} MiB` : `${short(value / GIB)} GiB`),
    rate: (value) => `${short(value)}/s`,
    millis: (value) => (value < 1000 ? `${short(value)} ms` : `${short(value / 1000)} s`),
  };
  const TIME_STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440, 2880].map((minutes) => minutes * 60);
  /** The steps of axes that are not decimal. */
  const STEPS = {
    bytes: Array.from({ length: 28 }, (_, power) => 2 ** (power + 18)),
    count: [1, 10, 100, 1e3, 1e4, 1e5].flatMap((power) => [power, 2 * power, 5 * power]),
  };

  /** @param {number} seconds @param {'short' | 'medium'} timeStyle */
  const clock = (seconds, timeStyle) => new Date(seconds * 1000).toLocaleTimeString([], { timeStyle, hourCycle: 'h23' });
  /** @param {number} seconds */
  const day = (seconds) => new Date(seconds * 1000).toLocaleDateString([], { month: 'short', day: 'numeric' });
  /** Names the day unless it is today. @param {number} seconds */
  const moment = (seconds) => (day(seconds) === day(Date.now() / 1000) ? clock(seconds, 'medium') : `${day(seconds)} ${clock(seconds, 'short')}`);
  /** Midnight is labelled with its day. @param {number} seconds */
  const tick = (seconds) => (day(seconds) === day(seconds - 1) ? clock(seconds, 'short') : day(seconds));
  /** @param {string} name */
  const colour = (name) => getComputedStyle(document.body).getPropertyValue(`--${name}`);

  /** Draws each mark as a line from top to bottom. Those of deployments are solid. */
  const drawMarks = (plot, /** @type {ChartData} */ { marks }) => {
    const { ctx, bbox } = plot;
    const ratio = devicePixelRatio;
    ctx.save();
    for (const { at, kind } of marks) {
      const x = Math.round(plot.valToPos(at, 'x', true));
      ctx.strokeStyle = colour(kind === 'deployment' ? 'purple' : 'quiet');
      ctx.fillStyle = ctx.strokeStyle;
      ctx.lineWidth = ratio;
      ctx.setLineDash(kind === 'deployment' ? [] : [2 * ratio, 3 * ratio]);
      ctx.stroke(new Path2D(`M${x} ${bbox.top}v${bbox.height}`));
      ctx.fill(new Path2D(`M${x} ${bbox.top}l${-4 * ratio} ${-6 * ratio}h${8 * ratio}z`));
    }
    ctx.restore();
  };

  /** Returns what has happened where the mouse points. */
  const markText = (plot, /** @type {ChartData} */ { marks }) => {
    const { left } = plot.cursor;
    const near = marks.filter(({ at }) => left >= 0 && Math.abs(plot.valToPos(at, 'x') - left) <= MARK_REACH);
    return near.slice(-3).map(({ at, text }) => `${moment(at)} ${text}`).join('; ');
  };

  /** @param {HTMLElement} figure */
  const draw = (figure) => {
    /** @type {ChartData} */
    const chart = JSON.parse(figure.dataset.chart);
    const { unit, times, span, lines, reserved } = chart;
    const [place, note] = ['.plot', '.mark'].map((part) => figure.querySelector(part));
    const format = FORMATS[unit];
    // Until the mouse points at a time, the legend has the latest values.
    const value = (plot, pointed, number, at) => {
      const amount = at === null ? plot.data[number].at(-1) : pointed;
      return amount === null ? '–' : format(amount);
    };
    const grid = { stroke: colour('line'), width: 1 };
    const axis = { stroke: colour('quiet'), font: `11px ${getComputedStyle(figure).fontFamily}`, grid, ticks: { show: false } };
    const series = lines.map(({ name, tone, values }) => {
      const stroke = colour(`tone-${tone}`);
      // A point between two gaps would not be seen as a line.
      const alone = values.flatMap((_, at) => ((values[at - 1] ?? values[at + 1] ?? null) === null ? [at] : []));
      const paths = unit === 'count' ? stepped : uPlot.paths.linear();
      const fill = lines.length === 1 ? `${stroke}22` : undefined;
      return { label: name, stroke, fill, width: 1.5, value, paths, points: { show: false, filter: alone, fill: stroke, size: 5 } };
    });
    const data = [times, ...lines.map(({ values }) => values)];
    const limit = { label: 'reserved', stroke: colour('quiet'), dash: [5, 4], value, paths: stepped, points: { show: false } };
    if (reserved) data.push(reserved);
    const showOnly = (_, pointed) => {
      const rows = [...figure.querySelectorAll('.u-series')].slice(1, lines.length + 1);
      for (const [number, row] of rows.entries()) row.toggleAttribute('hidden', lines.length > NAMED_MAX && number + 1 !== pointed);
    };
    const options = {
      width: place.clientWidth,
      height: HEIGHT,
      padding: [12, 18, 0, 0],
      scales: { x: { range: span }, y: { range: (_, __, highest) => [0, (highest || (unit === 'bytes' ? MIB : 1)) * 1.1] } },
      axes: [
        { ...axis, size: 26, space: 50, incrs: TIME_STEPS, values: (_, ticks) => ticks.map(tick) },
        { ...axis, size: 68, ...(unit in STEPS && { incrs: STEPS[unit] }), values: (_, ticks) => ticks.map(format) },
      ],
      series: [{ label: 'Time', value: (_, at) => moment(at ?? times.at(-1)) }, ...series, ...(reserved ? [limit] : [])],
      cursor: { y: false, drag: { x: false }, sync: { key: 'charts' }, focus: { prox: lines.length > NAMED_MAX ? 1e3 : -1 } },
      legend: { markers: { width: 0, fill: (plot, number) => plot.series[number].stroke() } },
      hooks: {
        draw: [(plot) => drawMarks(plot, chart)],
        setCursor: [(plot) => note?.replaceChildren(markText(plot, chart))],
        setSeries: [showOnly],
      },
    };
    const plot = new uPlot(options, data, place);
    showOnly(plot, null);
    return plot;
  };

  let plots = [];
  const drawAll = () => {
    for (const plot of plots) plot.destroy();
    plots = [...document.querySelectorAll('figure[data-chart]')].map(draw);
  };

  document.addEventListener('part-loaded', drawAll);
  addEventListener('resize', drawAll);
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', drawAll);
  drawAll();
}
