import { useState, type PointerEvent, type ReactNode } from "react";
import type { Engine } from "../../api/types";
import { utc } from "../../model/format";
import { Card } from "../../ui/layout";
import { ceiling, figure, stack, total, WAITS, type History, type Point, type Rate } from "./model";

/** All charts share one cursor. `shown` is the point under it, or the mean if there is no cursor. */
type Shared = { history: History; cursor?: number; setCursor: (ms?: number) => void; shown?: Point };

const slot = (history: History, ms: number) => (ms - history.from_ms) / history.step_ms;

export function Charts({ history, engine }: { history: History; engine: Engine }) {
  const [wanted, setCursor] = useState<number>();
  const cursor = wanted && Math.max(wanted, history.from_ms);
  const point = cursor ? history.points.find(({ at_ms }) => at_ms === cursor) : history.mean;
  const shared = { history, cursor, setCursor, shown: point?.samples ? point : undefined };
  const unit = engine === "postgres" ? "transaction" : "statement";
  return (
    <>
      <Sessions {...shared} engine={engine} />
      <div className="rates">
        <Line {...shared} title="Throughput" rate="operations_per_s" unit={`${unit}s/s`} note="Includes Regent's health checks" />
        <Line {...shared} title="Latency" rate="latency_ms" unit={`ms per ${unit}`} note="Estimated mean, from the samples" />
        <Line {...shared} title="Error rate" rate="rollbacks_per_s" unit="rollbacks/s" note="After an error or on request" />
      </div>
    </>
  );
}

function Sessions({ engine, ...shared }: Shared & { engine: Engine }) {
  const { history, cursor, shown } = shared;
  const top = ceiling(history.points.map((point) => total(point.sessions)));
  const reading = shown ? `${figure(total(shown.sessions))} sessions` : "no samples";
  const waits = stack(shown?.sessions ?? {}).filter(({ wait }) => engine === "postgres" || wait !== "io");
  return (
    <Card title="Active sessions by wait" aside={<small>{`${cursor ? `${utc(cursor)} UTC` : "Average"}: ${reading}`}</small>}>
      <Plot {...shared} title="Active sessions" top={top} reading={reading}>
        {history.points.map(({ at_ms, sessions }) => (
          <g key={at_ms} transform={`translate(${slot(history, at_ms)})`}>
            {stack(sessions).map(
              ({ wait, below, value }) =>
                value > 0 && (
                  <rect
                    key={wait}
                    className={`wait-${wait}`}
                    x={0.08}
                    width={0.84}
                    y={1 - (below + value) / top}
                    height={value / top}
                  />
                ),
            )}
          </g>
        ))}
      </Plot>
      <div className="row legend">
        {waits.map(({ wait, value }) => (
          <span key={wait} className={`wait-${wait}`}>
            {WAITS[wait]}
            {wait === "running" && engine !== "postgres" && " (CPU or I/O)"} <b>{figure(shown && value)}</b>
          </span>
        ))}
        <span className="unsampled">No samples</span>
      </div>
    </Card>
  );
}

function Line({ title, rate, unit, note, ...shared }: Shared & { title: string; rate: Rate; unit: string; note: string }) {
  const { history, shown } = shared;
  const known = history.points.flatMap((point) =>
    point[rate] === null ? [] : { x: slot(history, point.at_ms), y: point[rate] },
  );
  const top = ceiling(known.map(({ y }) => y));
  // A gap breaks the line, and `h0` makes a single point visible.
  const path = known.map(({ x, y }, index) => `${known[index - 1]?.x === x - 1 ? "L" : "M"}${x + 0.5} ${1 - y / top}h0`);
  const value = figure(shown?.[rate]);
  return (
    <Card title={title}>
      <p>
        <span className="figure">{value}</span> <small>{unit}</small>
      </p>
      <Plot {...shared} title={title} top={top} reading={`${value} ${unit}`}>
        <path className="series" d={path.join("")} />
      </Plot>
      <small>{note}</small>
    </Card>
  );
}

type PlotProps = Shared & { title: string; top: number; reading: string; children: ReactNode };

/** One unit wide per step, and one unit high. An invisible slider moves the cursor for keyboards and screen readers. */
function Plot({ history, cursor, setCursor, title, top, reading, children }: PlotProps) {
  const { from_ms, to_ms, step_ms, points } = history;
  const slots = slot(history, to_ms);
  const select = (index: number) => setCursor(from_ms + Math.min(Math.floor(index), slots - 1) * step_ms);
  const follow = (event: PointerEvent) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    select(((event.clientX - left) / width) * slots);
  };
  return (
    <div className="plot">
      <div className="scale" aria-hidden>
        {[top, top / 2, 0].map((value) => (
          <small key={value}>{figure(value)}</small>
        ))}
      </div>
      <div className="canvas" onPointerMove={follow} onPointerDown={follow} onPointerLeave={() => setCursor()}>
        <svg viewBox={`0 0 ${slots} 1`} preserveAspectRatio="none" aria-hidden>
          <path className="sampled" d={points.map(({ at_ms }) => `M${slot(history, at_ms)} 0h1v1h-1z`).join("")} />
          <path className="grid" d={`M0 0H${slots}M0 .5H${slots}M0 1H${slots}`} />
          {children}
          {cursor && <rect className="cursor" x={slot(history, cursor)} width={1} height={1} />}
        </svg>
        <input
          type="range"
          aria-label={`${title} over time`}
          aria-valuetext={`${cursor ? utc(cursor) : "Average"}: ${reading}`}
          max={slots - 1}
          value={cursor ? slot(history, cursor) : slots - 1}
          onChange={(event) => select(event.target.valueAsNumber)}
          onFocus={() => select(slots)}
          onBlur={() => setCursor()}
        />
      </div>
      <div className="times" aria-hidden>
        {[0, 1, 2, 3, 4].map((quarter) => (
          <small key={quarter}>{utc(from_ms + ((to_ms - from_ms) * quarter) / 4).slice(11, step_ms < 60_000 ? 19 : 16)}</small>
        ))}
      </div>
    </div>
  );
}
