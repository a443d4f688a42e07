import type { ReactNode } from "react";
import { utc } from "../model/format";

type Titled = { title: string; aside?: ReactNode; children: ReactNode };

export function Page({ title, aside, children }: Titled) {
  return (
    <>
      <title>{`${title} · Regent`}</title>
      <div className="row spread">
        <h1>{title}</h1>
        <div className="row actions">{aside}</div>
      </div>
      {children}
    </>
  );
}

export function Card({ title, aside, children }: Titled) {
  return (
    <section className="card" aria-label={title}>
      <div className="row spread">
        <h2>{title}</h2>
        {aside}
      </div>
      {children}
    </section>
  );
}

export function Stat({ title, value, children }: { title: string; value: string; children: ReactNode }) {
  return (
    <dl className="card stat">
      <dt>{title}</dt>
      <dd className="figure">{value}</dd>
      <dd className="muted">{children}</dd>
    </dl>
  );
}

export const Time = ({ ms }: { ms: number }) => <time dateTime={new Date(ms).toISOString()}>{utc(ms)}</time>;
