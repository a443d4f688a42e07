import { useState, type ReactNode } from "react";
import { useDatabase } from "../../api/databases";
import type { DeclaredDatabase, DeclaredUser } from "../../api/types";
import { Action, Checkbox, Field, Form, Select } from "../../ui/controls";
import { Dialog } from "../../ui/dialogs";
import { ErrorNotice } from "../../ui/feedback";

type Frame = { error: Error | null; onClose: () => void };
type Props<T> = Frame & { initial: T; onSubmit: (entry: T) => void };

const PRIVILEGES = { monitor: "May read statistics and all sessions", replication: "May read all changes (CDC)" };

function EntryDialog({
  title,
  error,
  onSubmit,
  onClose,
  children,
}: Frame & { title: string; onSubmit: () => void; children: ReactNode }) {
  return (
    <Dialog title={title} onClose={onClose}>
      <Form onSubmit={onSubmit}>
        {children}
        <ErrorNotice error={error} />
        <div className="row end">
          <button type="button" onClick={onClose}>
            Close
          </button>
          <Action type="submit" needs="admin" className="primary">
            Preview…
          </Action>
        </div>
      </Form>
    </Dialog>
  );
}

export function UserForm({ initial, onSubmit, ...frame }: Props<DeclaredUser>) {
  const { databases = [] } = useDatabase();
  const [user, setUser] = useState(initial);
  const { grants = [], privileges = [], passwordSecret } = user;
  const others = databases.filter(({ owner }) => owner !== user.name).map(({ name }) => name);
  const grantable = new Set(["app", ...others, ...(initial.grants ?? []).map(({ database }) => database)]);
  function grant(database: string, access: string) {
    const all = [...grants.filter((each) => each.database !== database), { database, access }];
    setUser({ ...user, grants: all.filter((each) => each.access !== "none") });
  }
  return (
    <EntryDialog title="User" {...frame} onSubmit={() => onSubmit(user)}>
      <Field
        label="Name"
        required
        maxLength={32}
        disabled={Boolean(initial.name)}
        value={user.name}
        onChange={(name) => setUser({ ...user, name })}
      />
      <Field
        label="Secret with its password"
        placeholder="Generate a password"
        value={passwordSecret?.name ?? ""}
        onChange={(name) => setUser({ ...user, passwordSecret: name ? { ...passwordSecret, name } : undefined })}
      />
      {[...grantable].map((database) => (
        <Select
          key={database}
          label={`Access to ${database}`}
          options={["none", "read", "write"]}
          value={grants.find((each) => each.database === database)?.access ?? "none"}
          onChange={(access) => grant(database, access)}
        />
      ))}
      {Object.entries(PRIVILEGES).map(([name, label]) => (
        <Checkbox
          key={name}
          label={label}
          checked={privileges.includes(name)}
          onChange={(on) =>
            setUser({ ...user, privileges: on ? [...privileges, name] : privileges.filter((each) => each !== name) })
          }
        />
      ))}
    </EntryDialog>
  );
}

export function DatabaseForm({ initial, onSubmit, ...frame }: Props<DeclaredDatabase>) {
  const { users = [], engine } = useDatabase();
  const [entry, setEntry] = useState(initial);
  const [extensions, setExtensions] = useState(initial.extensions?.join(", ") ?? "");
  const owner = entry.name === "app" ? undefined : entry.owner;
  return (
    <EntryDialog
      title="Database"
      {...frame}
      onSubmit={() => onSubmit({ ...entry, owner, extensions: extensions.match(/[^\s,]+/g) ?? undefined })}
    >
      <fieldset className="stack" disabled={Boolean(initial.name)}>
        <Field label="Name" required maxLength={63} value={entry.name} onChange={(name) => setEntry({ ...entry, name })} />
        {owner && (
          <Select
            label="Owner"
            options={users.map(({ name }) => name)}
            value={owner}
            onChange={(owner) => setEntry({ ...entry, owner })}
          />
        )}
      </fieldset>
      {engine === "postgres" && (
        <Field label="Extensions" placeholder="pg_trgm, citext" value={extensions} onChange={setExtensions} />
      )}
      <Checkbox
        label="Drop the data when this entry is removed"
        checked={entry.reclaimPolicy === "Delete"}
        onChange={(on) => setEntry({ ...entry, reclaimPolicy: on ? "Delete" : undefined })}
      />
    </EntryDialog>
  );
}
