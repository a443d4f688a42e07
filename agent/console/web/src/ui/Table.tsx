import { useState, type ReactNode } from "react";
import { Empty } from "./feedback";

export function Table({ columns, rows, empty }: { columns: string[]; rows: ReactNode[][]; empty?: string }) {
  if (!rows.length) return <Empty>{empty}</Empty>;
  return (
    <table>
      <thead>
        <tr>
          {columns.map((column) => (
            <th key={column}>{column}</th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((cells, row) => (
          <tr key={row}>
            {columns.map((column, index) => (
              <td key={column} data-column={column}>
                <div>{cells[index]}</div>
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** `items` are oldest first, and are shown newest first. */
export function Paged<T>({ items, size, children }: { items: T[]; size: number; children: (page: T[]) => ReactNode }) {
  const [wanted, setStart] = useState(0);
  const start = wanted < items.length ? wanted : 0;
  const end = Math.min(start + size, items.length);
  return (
    <>
      {children(items.slice(items.length - end, items.length - start).reverse())}
      {items.length > size && (
        <div className="row end">
          <span className="muted">{`${start + 1}–${end} of ${items.length}`}</span>
          <button disabled={start === 0} onClick={() => setStart(start - size)}>
            Newer
          </button>
          <button disabled={end === items.length} onClick={() => setStart(end)}>
            Older
          </button>
        </div>
      )}
    </>
  );
}
