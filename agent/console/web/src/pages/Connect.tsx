import { useMutation } from "@tanstack/react-query";
import { useCluster } from "../api/cluster";
import { useMemberReadings } from "../api/queries";
import type { Endpoints } from "../api/types";
import { connectionStrings } from "../model/connect";
import { Empty, ErrorNotice, Notice } from "../ui/feedback";
import { Card, Page } from "../ui/layout";

export function Connect() {
  const { view, agents, reachable } = useCluster();
  const readings = useMemberReadings<Endpoints>(reachable, "endpoints", 10_000);
  const reading = (member: string) => readings.find(({ name }) => name === member);
  const routers = agents.flatMap(({ name, api_address }) => {
    const endpoints = reading(name)?.data;
    return endpoints ? { ...endpoints, address: api_address } : [];
  });
  const missing = agents.map(({ name }) => name).filter((name) => !reading(name) || reading(name)?.error);
  const snippets = (writes: boolean) =>
    connectionStrings(view.engine, routers, writes).map(([name, text]) => <Snippet key={name} name={name} text={text} />);
  const reads = snippets(false);
  return (
    <Page title="Connect">
      <p className="muted">
        Give applications two or three routers, because a router stops with its member. Passwords are not shown.
      </p>
      {missing.length > 0 && (
        <Notice tone="warn">Cannot read the router ports of {missing.join(", ")}, so the lists may be incomplete.</Notice>
      )}
      {routers.length > 0 && (
        <>
          <Card title="Read-write" aside={<small>Every router forwards to the current primary</small>}>
            {snippets(true)}
          </Card>
          <Card title="Read-only" aside={<small>Routers forward to the replicas in turn</small>}>
            {reads.length ? (
              reads
            ) : (
              <Empty>
                Set <code>listen.read_only</code> to route reads to the replicas.
              </Empty>
            )}
          </Card>
        </>
      )}
    </Page>
  );
}

export function Snippet({ name, text }: { name: string; text: string }) {
  const copy = useMutation({ mutationFn: () => navigator.clipboard.writeText(text) });
  return (
    <div role="group" aria-label={name}>
      <small>{name}</small>
      <div className="snippet">
        <pre>{text}</pre>
        <button onClick={() => copy.mutate()} onBlur={copy.reset}>
          {copy.isSuccess ? "Copied" : "Copy"}
        </button>
      </div>
      <ErrorNotice error={copy.error} />
    </div>
  );
}
