import { useState, type ReactNode } from "react";
import { Empty } from "./feedback";

/** With `keys`, the focus follows a row that moves. */
type Props = { columns: string[]; rows: ReactNode[][]; keys?: string[]; empty?: string };

export function Table({ columns, rows, keys, empty }: Props) {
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
          <tr key={keys?.[row] ?? row}>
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

type PagedProps<T> = { items: T[]; size: number; labels?: [string, string]; children: (page: T[]) => ReactNode };

/** `items` are oldest first, and are shown newest first. */
export function Paged<T>({ items, size, labels = ["Newer", "Older"], children }: PagedProps<T>) {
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
            {labels[0]}
          </button>
          <button disabled={end === items.length} onClick={() => setStart(end)}>
            {labels[1]}
          </button>
        </div>
      )}
    </>
  );
}
