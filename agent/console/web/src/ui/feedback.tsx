import type { ReactNode } from "react";
import type { Missing } from "../api/types";
import type { Tone } from "../model/health";

type Toned = { tone: Tone; children: ReactNode };

export const Badge = ({ tone, children }: Toned) => <span className={`badge ${tone}`}>{children}</span>;
export const Empty = ({ children }: { children: ReactNode }) => <p className="empty">{children}</p>;
export const ErrorNotice = ({ error }: { error?: Error | null }) =>
  error && <Notice tone="bad">{withCode(error.message)}</Notice>;
export const Pending = ({ error }: { error?: Error }) => (error ? <ErrorNotice error={error} /> : <Empty>Loading…</Empty>);

/** The agents put commands in backticks. */
export const withCode = (text: string) =>
  text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part));

export function Notice({ tone, children }: Toned) {
  return (
    <p className={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      {children}
    </p>
  );
}

export function MissingJournals({ missing }: { missing: Missing[] }) {
  return missing.map(({ member, error }) => (
    <Notice key={member} tone="warn">
      The journal of {member} is missing, so this page may be incomplete: {error}
    </Notice>
  ));
}
