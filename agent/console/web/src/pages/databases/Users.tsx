import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { planChange, useDatabase } from "../../api/databases";
import type { DeclaredDatabase, DeclaredUser, EntryStatus, Spec } from "../../api/types";
import { NONE } from "../../model/format";
import { Action } from "../../ui/controls";
import { Badge, ErrorNotice } from "../../ui/feedback";
import { Card, Page } from "../../ui/layout";
import { Table } from "../../ui/Table";
import { DatabaseForm, UserForm } from "./EntryForms";
import { Preview } from "./Preview";

const TONES = { Ready: "good", Failed: "bad", Pending: "info", Removing: "warn", Standby: "neutral" } as const;

type Named = { name: string };
const without = <T extends Named>(list: T[] = [], name: string) => list.filter((entry) => entry.name !== name);

function saved<T extends Named>(list: T[] = [], entry: T, isNew: boolean) {
  return isNew ? [...list, entry] : list.map((old) => (old.name === entry.name ? entry : old));
}

function State({ entries, name }: { entries?: EntryStatus[]; name: string }) {
  const { state = "Pending", message } = entries?.find((entry) => entry.name === name) ?? {};
  return (
    <>
      <Badge tone={TONES[state]}>{state}</Badge> {message}
    </>
  );
}

function RowActions({ label, onEdit, onRemove }: { label: string; onEdit: () => void; onRemove: () => void }) {
  return (
    <div className="row">
      <Action needs="admin" aria-label={`Edit ${label}`} onClick={onEdit}>
        Edit…
      </Action>
      <Action needs="admin" aria-label={`Remove ${label}`} onClick={onRemove}>
        Remove…
      </Action>
    </div>
  );
}

/** A patch replaces a whole list, so each edit is applied to the spec that the preview has just read. */
function useEdit(onDone: () => void) {
  const database = useDatabase();
  const plan = useMutation({ mutationFn: (edit: (spec: Spec) => Partial<Spec>) => planChange(database, edit) });
  const preview = plan.data && <Preview title="Apply changes" plan={plan.data} onDone={onDone} onClose={plan.reset} />;
  return { edit: plan.mutate, error: plan.error, preview };
}

export const Users = () => (
  <Page title="Users">
    <UserList />
    <DatabaseList />
  </Page>
);

function UserList() {
  const { users = [], databases = [], administrator, status } = useDatabase();
  const [editing, setEditing] = useState<DeclaredUser>();
  const close = () => setEditing(undefined);
  const { edit, error, preview } = useEdit(close);
  const rows = users.map((user) => [
    <b>{user.name}</b>,
    [
      ...databases.filter(({ owner }) => owner === user.name).map(({ name }) => `owns ${name}`),
      ...(user.grants ?? []).map(({ access, database }) => `${access}s ${database}`),
      ...(user.privileges ?? []),
    ].join(", ") || NONE,
    <State entries={status?.users} name={user.name} />,
    <RowActions
      label={`the user ${user.name}`}
      onEdit={() => setEditing(user)}
      onRemove={() => edit((spec) => ({ users: without(spec.users, user.name) }))}
    />,
  ]);
  const actions = (
    <div className="row">
      <Action needs="admin" onClick={() => edit(() => ({ administrator: !administrator }))}>
        {administrator ? "Lock the administrator…" : "Enable the administrator…"}
      </Action>
      <Action needs="admin" className="primary" onClick={() => setEditing({ name: "" })}>
        Add user…
      </Action>
    </div>
  );
  const save = (user: DeclaredUser) => edit((spec) => ({ users: saved(spec.users, user, !editing?.name) }));
  return (
    <Card title="Declared users" aside={actions}>
      <Table
        columns={["User", "Access", "Status", "Actions"]}
        rows={rows}
        empty="None yet. Connect lists the built-in accounts."
      />
      {editing ? <UserForm initial={editing} error={error} onSubmit={save} onClose={close} /> : <ErrorNotice error={error} />}
      {preview}
    </Card>
  );
}

function DatabaseList() {
  const { users = [], databases = [], status } = useDatabase();
  const [editing, setEditing] = useState<DeclaredDatabase>();
  const close = () => setEditing(undefined);
  const { edit, error, preview } = useEdit(close);
  const rows = databases.map((entry) => [
    <b>{entry.name}</b>,
    entry.owner ?? NONE,
    entry.reclaimPolicy === "Delete" ? "Dropped" : "Retained",
    <State entries={status?.databases} name={entry.name} />,
    <RowActions
      label={`the database ${entry.name}`}
      onEdit={() => setEditing(entry)}
      onRemove={() => edit((spec) => ({ databases: without(spec.databases, entry.name) }))}
    />,
  ]);
  const add = (
    <Action
      needs="admin"
      blocker={!users[0] && "Needs a user as its owner"}
      onClick={() => setEditing({ name: "", owner: users[0]?.name })}
    >
      Add database…
    </Action>
  );
  const save = (entry: DeclaredDatabase) => edit((spec) => ({ databases: saved(spec.databases, entry, !editing?.name) }));
  return (
    <Card title="Declared databases" aside={add}>
      <Table columns={["Database", "Owner", "On removal", "Status", "Actions"]} rows={rows} empty="None yet." />
      {editing ? <DatabaseForm initial={editing} error={error} onSubmit={save} onClose={close} /> : <ErrorNotice error={error} />}
      {preview}
    </Card>
  );
}
