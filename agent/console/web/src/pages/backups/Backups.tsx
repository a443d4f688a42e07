import { useMutation } from "@tanstack/react-query";
import { hasStatus, post } from "../../api/client";
import { useCluster } from "../../api/cluster";
import { mode } from "../../api/mode";
import { useMemberReadings } from "../../api/queries";
import type { BackupStatus, RestoreStatus } from "../../api/types";
import { backupMember, backupProblem, latestRestore } from "../../model/backups";
import { quorumBlocker } from "../../model/cluster";
import { ago, bytes, count, duration, NONE, utc } from "../../model/format";
import { Action } from "../../ui/controls";
import { Badge, Empty, ErrorNotice, Notice, Pending, withCode } from "../../ui/feedback";
import { Card, Page, Stat, Time } from "../../ui/layout";
import { Paged, Table } from "../../ui/Table";
import { BackupCatalog } from "../databases/Status";
import { RestoreForm } from "./RestoreForm";
import { RestoreProgress } from "./RestoreProgress";

function useBackups() {
  const cluster = useCluster();
  const backups = useMemberReadings<BackupStatus>(cluster.reachable, "backups", 1000);
  const restores = useMemberReadings<RestoreStatus>(cluster.reachable, "restore", 1000);
  const shown = backups.find(({ name }) => name === cluster.primary?.name) ?? backups.find(({ data }) => data) ?? backups[0];
  const restore = latestRestore(restores);
  const keepers = [...new Set([...backups, ...restores].filter(({ data }) => data?.kept).map(({ name }) => name))];
  const blocker =
    quorumBlocker(cluster) ||
    (restore?.over === false && "A restore is running") ||
    (keepers.length > 0 && "Confirm the last restore first");
  const activity = backups.flatMap(({ name, data }) => (data?.doing ? `${name}: ${data.doing}` : [])).join("; ");
  const error = shown ? shown.error : new Error("No member answers.");
  const problem = shown?.data && backupProblem(shown.data, cluster.now);
  // Any other member reports an empty repository, which would read as "there are no backups".
  const status = shown?.data?.archives && !error ? shown.data : undefined;
  const listed = status ?? backups.find(({ data }) => data?.bases.length)?.data;
  return { status, listed, problem, source: shown?.name, error, restore, keepers, blocker, activity };
}

/** Returns the member that accepted. If there is a backup host, it is a witness, and all others refuse. */
async function requestBackup([member, ...others]: (string | undefined)[]): Promise<string | undefined> {
  try {
    await post(member, "backups");
    return member;
  } catch (error) {
    if (others.length === 0 || !String(error).includes("[WrongMember]")) throw error;
    return requestBackup(others);
  }
}

export function Backups() {
  const cluster = useCluster();
  const { status, listed, problem, source, error, restore, keepers, blocker, activity } = useBackups();
  const backUp = useMutation({ mutationFn: requestBackup });
  const witnesses = cluster.members.filter(({ server }) => server === "witness").map(({ name }) => name);
  const unseen = cluster.members.filter((member) => member.unreachable).map(({ name }) => name);
  if (hasStatus(error, 404)) {
    const advice = mode.kubernetes
      ? "Set `spec.backup` of the Database."
      : "Add `backup` to the configuration, and run `regent archive`.";
    return (
      <Page title="Backups">
        <Empty>
          {source} takes no backups. {withCode(advice)}
        </Empty>
      </Page>
    );
  }
  const action = (
    <Action
      needs="operate"
      blocker={quorumBlocker(cluster)}
      disabled={backUp.isPending}
      onClick={() => backUp.mutate([backupMember(cluster), ...witnesses])}
    >
      Back up now
    </Action>
  );
  return (
    <Page title="Backups" aside={action}>
      <ErrorNotice error={backUp.error} />
      {backUp.isSuccess && (
        <Notice tone="info">
          Base backup requested on {backUp.data} at {utc(backUp.submittedAt)} UTC.
        </Notice>
      )}
      {problem && <Notice tone="warn">{withCode(`${source}: ${problem}`)}</Notice>}
      {unseen.length > 0 && <Notice tone="warn">No answer from {unseen.join(", ")}. A restore there would not be shown.</Notice>}
      {status && <Figures status={status} now={cluster.now} />}
      {!listed && (problem && !error ? <Unlisted /> : <Pending error={error} />)}
      <RestoreProgress restore={restore} keepers={keepers} />
      <RestoreForm status={status} blocker={blocker} />
      {listed && (
        <Card title="Base backups" aside={<small>{activity || listed.store}</small>}>
          <BaseBackups bases={listed.bases} />
        </Card>
      )}
    </Page>
  );
}

const Unlisted = () =>
  mode.kubernetes ? <BackupCatalog /> : <Empty>Existing backups are listed once a primary archives.</Empty>;

function Figures({ status, now }: { status: BackupStatus; now: number }) {
  const { drill, drill_not_compared, restorable_ms } = status;
  const outcome = drill_not_compared ? "No rows compared" : "Passed";
  const newest = status.bases.findLast((base) => !base.founding);
  const age = (title: string, ms?: number | null) => (
    <Stat title={title} value={ms ? ago(ms, now) : NONE}>
      {ms ? `${utc(ms)} UTC` : "None yet"}
    </Stat>
  );
  return (
    <div className="stats">
      {age(drill?.error ? "Latest archived time" : "Latest restorable time", restorable_ms)}
      {age("Newest base backup", newest?.at_ms)}
      <Stat title="Restore drill" value={drill ? (drill.error ? "Failed" : outcome) : NONE}>
        {drill ? drill.error || drill_not_compared || `${ago(drill.at_ms, now)}, in ${duration(drill.duration_ms)}` : "None yet"}
      </Stat>
      <Stat title="Repository size" value={bytes(status.stored_bytes)}>
        {count(status.gaps, "gap")} in the archive
      </Stat>
    </div>
  );
}

function BaseBackups({ bases }: Pick<BackupStatus, "bases">) {
  const columns = ["Time (UTC)", "ID", "Member", "Size", "Encrypted", "History", "Status"];
  const cells = (base: BackupStatus["bases"][number]) => [
    <Time ms={base.at_ms} />,
    <code>{base.id}</code>,
    base.member,
    bytes(base.stored),
    base.encrypted ? "Yes" : "No",
    base.founding ? <span title={base.founding}>Replaced</span> : "Current",
    base.unusable ? (
      <span title={base.unusable}>
        <Badge tone="bad">Unusable</Badge>
      </span>
    ) : (
      <Badge tone={base.verified ? "good" : "warn"}>{base.verified ? "Verified" : "Not verified"}</Badge>
    ),
  ];
  return (
    <Paged items={bases} size={10}>
      {(page) => <Table columns={columns} rows={page.map(cells)} empty="No base backup is complete yet." />}
    </Paged>
  );
}
