import { useState } from "react";
import { useCluster } from "../../api/cluster";
import { EXTERNAL, type Member } from "../../model/cluster";
import { Select } from "../../ui/controls";

/** Starts at the primary, and stays there after a failover: its data explains what happened. */
export function useMemberChoice(members: Member[]) {
  const { primary, source } = useCluster();
  const [wanted, choose] = useState(primary?.name ?? source);
  const options = members.filter(({ id }) => id !== EXTERNAL).map(({ name }) => name);
  const member = options.includes(wanted) ? wanted : (options[0] ?? source);
  const names = Object.fromEntries(
    members.map(({ name, role, unreachable }) => [name, `${name} (${unreachable ? "unreachable" : role})`]),
  );
  return [member, <Select label="Member" options={options} names={names} value={member} onChange={choose} />] as const;
}
