import { useState } from "react";
import { Link } from "wouter";
import { RoleContext } from "../../api/session";
import type { Database } from "../../api/types";
import { matches, pageOf, product, reasonOf, stateOf, worstFirst, type State } from "../../model/databases";
import { count, NONE, utc } from "../../model/format";
import { Action, Field, Form } from "../../ui/controls";
import { ErrorNotice, Pending, withCode } from "../../ui/feedback";
import { Card, Page, Stat } from "../../ui/layout";
import { Paged, Table } from "../../ui/Table";
import { Create } from "./Create";
import { NAMESPACE } from "./fields";
import { StateBadge } from "./Status";
import { useFleet } from "./useFleet";

const COLUMNS = ["Database", "Namespace", "Status", "Engine", "Primary", "Copies", "Reason"];

const cells = (database: Database) => [
  <Link href={pageOf(database)}>{database.name}</Link>,
  database.namespace,
  <StateBadge database={database} />,
  product(database),
  database.status?.serving.replace(/^none$/, "") || NONE,
  database.status?.copies || NONE,
  withCode(reasonOf(database) || NONE),
];

export function Databases() {
  const { databases, at, error, scope, writable, addNamespace } = useFleet();
  const [search, setSearch] = useState("");
  const [namespace, setNamespace] = useState("");
  const [creating, setCreating] = useState(false);
  const action = (
    <RoleContext value={writable.length || !databases ? "operate" : "view"}>
      <Action needs="operate" className="primary" disabled={!databases} onClick={() => setCreating(true)}>
        Create database…
      </Action>
    </RoleContext>
  );
  const empty = databases?.length ? "No database matches." : "No databases here yet. If yours is missing, add its namespace.";
  const shown = worstFirst(databases?.filter((database) => matches(database, search)) ?? []);
  return (
    <Page title="Databases" aside={action}>
      {databases ? <ErrorNotice error={error} /> : <Pending error={error} />}
      {databases?.[0] && <Figures states={databases.map(stateOf)} />}
      <div className="row fields">
        <Field label="Filter" type="search" placeholder="Name, status or reason" value={search} onChange={setSearch} />
        <Form className="row fields" onSubmit={() => addNamespace.mutate(namespace, { onSuccess: () => setNamespace("") })}>
          <Field {...NAMESPACE} label="Another namespace" value={namespace} onChange={setNamespace} />
          <button disabled={addNamespace.isPending}>Add</button>
        </Form>
      </div>
      <ErrorNotice error={addNamespace.error} />
      {databases && (
        <Card
          title={`${count(shown.length, "database")} in ${scope}`}
          aside={at && <small>Worst first · as of {utc(at)} UTC</small>}
        >
          <Paged key={search} items={shown.toReversed()} size={50} labels={["Previous", "Next"]}>
            {(page) => (
              <div className="nowrap">
                <Table columns={COLUMNS} rows={page.map(cells)} keys={page.map(pageOf)} empty={empty} />
              </div>
            )}
          </Paged>
        </Card>
      )}
      {creating && <Create namespaces={writable} onClose={() => setCreating(false)} />}
    </Page>
  );
}

function Figures({ states }: { states: State[] }) {
  const total = (...wanted: State[]) => String(states.filter((state) => wanted.includes(state)).length);
  return (
    <div className="stats">
      <Stat title="Unavailable" value={total("Unavailable")}>
        No primary accepts writes
      </Stat>
      <Stat title="Need attention" value={total("Needs attention")}>
        Serving, with a problem
      </Stat>
      <Stat title="In progress" value={total("Starting", "Changing")}>
        Starting or changing
      </Stat>
      <Stat title="Healthy" value={total("Healthy", "Standby")}>
        Of {states.length}, with {total("Stopped")} stopped
      </Stat>
    </div>
  );
}
