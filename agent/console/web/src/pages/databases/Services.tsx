import { useMutation } from "@tanstack/react-query";
import { get } from "../../api/client";
import { databasePath, useDatabase } from "../../api/databases";
import { Action } from "../../ui/controls";
import { Dialog } from "../../ui/dialogs";
import { ErrorNotice } from "../../ui/feedback";
import { Card, Page } from "../../ui/layout";
import { Table } from "../../ui/Table";
import { Snippet } from "../Connect";

const ACCOUNTS = [
  { account: "application", user: "app", use: "Read and write rows" },
  { account: "owner", user: "app_owner", use: "Change the schema" },
  { account: "reader", user: "app_read", use: "Read only" },
];
const PURPOSES = new Map([
  ["admin", "Administer the servers"],
  ["metrics_exporter", "Export metrics"],
  ["standby_cluster", "Connect the other site"],
]);

/** The Connect page on Kubernetes. */
export function Services() {
  const { name, namespace, engine } = useDatabase();
  const address = (service: string) => `${name}-${service}.${namespace}.svc:${engine === "postgres" ? 5432 : 3306}`;
  const env = `env:\n  - name: DATABASE_URL\n    valueFrom: { secretKeyRef: { name: ${name}-app, key: uri } }`;
  return (
    <Page title="Connect">
      <Card title="Services" aside={<small>They follow every failover</small>}>
        <Snippet name="Read-write" text={address("primary")} />
        <Snippet name="Read-only" text={address("replicas")} />
      </Card>
      <Card title="Accounts">
        <Accounts />
        <Snippet name={`In a pod of the namespace ${namespace}`} text={env} />
      </Card>
    </Page>
  );
}

function Accounts() {
  const database = useDatabase();
  const reveal = useMutation({
    mutationFn: (query: string) =>
      get<{ user: string; password: string; uri: string }>(`${databasePath(database)}/connection?${query}`),
  });
  const builtIn = ACCOUNTS.map(({ account, user, use }) => ({
    user,
    use,
    query: `account=${account}`,
    entry: database.status?.accounts[user],
  }));
  const declared = (database.status?.users ?? []).map(({ name, secret }) => ({
    user: name,
    use: PURPOSES.get(name) ?? "Declared user",
    query: `user=${encodeURIComponent(name)}`,
    entry: `Secret ${secret}`,
  }));
  const rows = [...builtIn, ...declared].map(({ user, use, query, entry = "Not created yet" }) => {
    const secret = /^Secret (\S+)$/.exec(entry)?.[1];
    const action = (
      <Action needs="admin" aria-label={`Reveal the password of ${user}`} onClick={() => reveal.mutate(query)}>
        Reveal
      </Action>
    );
    return [<b>{user}</b>, use, secret ? <code>{secret}</code> : entry, secret && action];
  });
  return (
    <>
      <Table columns={["Account", "Purpose", "Secret", "Password"]} rows={rows} />
      <ErrorNotice error={reveal.error} />
      {reveal.data && (
        <Dialog title="Credentials" onClose={reveal.reset}>
          <Snippet name="User" text={reveal.data.user} />
          <Snippet name="Password" text={reveal.data.password} />
          <Snippet name="URI" text={reveal.data.uri} />
          <div className="row end">
            <button onClick={reveal.reset}>Close</button>
          </div>
        </Dialog>
      )}
    </>
  );
}
