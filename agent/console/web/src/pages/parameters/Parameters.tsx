import { useState } from "react";
import { memberPath, post } from "../../api/client";
import { useCluster } from "../../api/cluster";
import { mode } from "../../api/mode";
import { useReading } from "../../api/queries";
import { NONE } from "../../model/format";
import { Action } from "../../ui/controls";
import { ConfirmDialog } from "../../ui/dialogs";
import { Badge, ErrorNotice, Notice, Pending, withCode } from "../../ui/feedback";
import { Card, Page, Time } from "../../ui/layout";
import { Paged, Table } from "../../ui/Table";
import { describe, type Configuration, type Parameter, type Report, type Restart } from "./model";
import { SetParameter } from "./SetParameter";

function running(parameter?: Parameter) {
  if (!parameter) return "default";
  return (
    <>
      {parameter.running ?? NONE} {parameter.pending_restart && <Badge tone="warn">Pending restart</Badge>}{" "}
      {(parameter.persisted !== null || parameter.changed_at_runtime) && <Badge tone="warn">Overridden</Badge>}
    </>
  );
}

function Values({ report: { members, parameters, drift } }: { report: Report }) {
  const rows = Object.entries(parameters).map(([name, byMember]) => {
    const distinct = (field: "desired" | "source") =>
      [...new Set(Object.values(byMember).map((each) => each[field] ?? NONE))].join(" / ");
    return [name, distinct("desired"), distinct("source"), ...members.map((member) => running(byMember[member]))];
  });
  return (
    <>
      {drift.map(({ member, message }) => (
        <Notice key={`${member} ${message}`} tone="warn">
          {withCode(member ? `${member}: ${message}` : message)}
        </Notice>
      ))}
      <Card title="Desired and running values" aside={!drift.length && <Badge tone="good">No drift</Badge>}>
        <Table columns={["Parameter", "Desired", "Source", ...members]} rows={rows} empty="No parameter is reported." />
      </Card>
    </>
  );
}

function History({ history }: Configuration) {
  return (
    <Card title="History">
      <Paged items={history} size={10}>
        {(page) => (
          <Table
            columns={["Version", "Time (UTC)", "Actor", "Changes"]}
            rows={page.map(({ version, at_ms, actor, changes }) => [
              version,
              <Time ms={at_ms} />,
              actor,
              changes.map(describe).join("; "),
            ])}
            empty="The cluster configuration has never been changed."
          />
        )}
      </Paged>
    </Card>
  );
}

export function Parameters() {
  const { members, reachable, source } = useCluster();
  const member = members.find(({ name, role }) => role !== "witness" && reachable.includes(name))?.name;
  const path = (name: string) => memberPath(member ?? source ?? "", name);
  const report = useReading<Report>(path("parameters"), 5000);
  const configuration = useReading<Configuration>(path("configuration"), 5000).data;
  const restart = useReading<Restart>(path("restart"), 2000).data;
  const [dialog, setDialog] = useState<"set" | "restart">();
  const close = () => setDialog(undefined);
  const actions = (
    <>
      <Action needs="admin" blocker={restart?.running && "In progress"} onClick={() => setDialog("restart")}>
        Rolling restart
      </Action>
      <Action needs="admin" className="primary" onClick={() => setDialog("set")}>
        Set parameter
      </Action>
    </>
  );
  return (
    <Page title="Parameters" aside={!mode.kubernetes && actions}>
      {mode.kubernetes && <p className="muted">{withCode("To change a parameter, edit `spec.settings` of the Database.")}</p>}
      {restart?.running && <Notice tone="warn">Rolling restart: {restart.log.at(-1) ?? "starting"}</Notice>}
      {restart?.error && <Notice tone="warn">{withCode(`The last rolling restart stopped: ${restart.error}`)}</Notice>}
      {report.data ? <ErrorNotice error={report.error} /> : <Pending error={report.error} />}
      {report.data && <Values report={report.data} />}
      {configuration && <History history={configuration.history} />}
      {dialog === "set" && <SetParameter member={member} onClose={close} />}
      {dialog === "restart" && (
        <ConfirmDialog title="Rolling restart" needs="admin" run={() => post(member, "restart")} onClose={close}>
          <p>The replicas restart one at a time, and then the primary. Client sessions without a proxy are closed.</p>
        </ConfirmDialog>
      )}
    </Page>
  );
}
