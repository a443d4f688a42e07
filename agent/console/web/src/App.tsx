import { memo, use } from "react";
import { Route, Router, Switch, useLocation } from "wouter";
import { useHashLocation } from "wouter/use-hash-location";
import { hasStatus } from "./api/client";
import { ClusterContext, useLiveCluster } from "./api/cluster";
import { DatabaseContext, databasePath, useDatabase } from "./api/databases";
import { DATABASE_ROUTE, mode } from "./api/mode";
import { useReading } from "./api/queries";
import { RoleContext, useSession } from "./api/session";
import type { Database, DatabaseName, Role } from "./api/types";
import { BACK, DATABASE_PAGES, HOST_PAGES, LIST, type Screen } from "./menu";
import type { Cluster } from "./model/cluster";
import { fullName, product, stateOf } from "./model/databases";
import { ago, ENGINES } from "./model/format";
import { health } from "./model/health";
import { Databases } from "./pages/databases/Databases";
import { Offline, StateBadge } from "./pages/databases/Status";
import { LoginDialog, LoginPage } from "./pages/Login";
import { Shell } from "./Shell";
import { Boundary } from "./ui/Boundary";
import { Badge, ErrorNotice, Pending } from "./ui/feedback";
import { Page } from "./ui/layout";

export function App({ linkError }: { linkError?: Error }) {
  const session = useSession();
  if (!session) return <LoginPage linkError={linkError} />;
  return (
    <Router hook={useHashLocation}>
      <RoleContext value={session.role}>{mode.kubernetes ? <Kubernetes key={session.name} /> : <Host />}</RoleContext>
      {session.expired && <LoginDialog />}
    </Router>
  );
}

function Host() {
  const { cluster, error } = useLiveCluster();
  const page = usePage(HOST_PAGES);
  if (!cluster) {
    return (
      <main className="centered">
        <h1>{error ? "No member answers" : "Connecting"}</h1>
        <Pending error={error} />
      </main>
    );
  }
  return (
    <Shell
      menu={HOST_PAGES}
      name={cluster.view.name}
      detail={<Health product={ENGINES[cluster.view.engine]} cluster={cluster} />}
    >
      <ClusterContext value={cluster}>
        <Content page={page} />
      </ClusterContext>
    </Shell>
  );
}

/** The keys, here and above, discard all state when the user or the database changes. */
function Kubernetes() {
  return (
    <Switch>
      <Route<DatabaseName> path={DATABASE_ROUTE} nest>
        {(id) => <OpenDatabase key={fullName(id)} id={id} />}
      </Route>
      <Route>
        <Shell menu={[LIST]} name="Kubernetes">
          <Databases />
        </Shell>
      </Route>
    </Switch>
  );
}

function OpenDatabase({ id }: { id: DatabaseName }) {
  const { data, error } = useReading<Database>(databasePath(id), 2000);
  const access = useReading<{ role: Role }>(`/namespaces/${id.namespace}`, 15_000);
  if (!data || !access.data || hasStatus(error, 404)) {
    return (
      <Shell menu={[BACK]} name={fullName(id)}>
        <Page title={hasStatus(error, 404) ? "Database not found" : hasStatus(error, 403) ? "No access" : id.name}>
          <Pending error={error ?? access.error} />
        </Page>
      </Shell>
    );
  }
  return (
    <DatabaseContext key={data.created} value={data}>
      <RoleContext value={access.data.role}>
        <DatabasePages statusError={error} />
      </RoleContext>
    </DatabaseContext>
  );
}

function DatabasePages({ statusError }: { statusError?: Error }) {
  const database = useDatabase();
  const live = useLiveCluster();
  const page = usePage(DATABASE_PAGES);
  // A cluster has no quorum while it bootstraps or shuts down, and that is no outage.
  const expected = ["Starting", "Stopped"].includes(stateOf(database)) && !live.cluster?.primary?.writable;
  const cluster = expected && page?.path !== "/logs" ? undefined : live.cluster;
  const detail = cluster ? (
    <Health product={product(database)} cluster={cluster} />
  ) : (
    <>
      <span className="muted">{product(database)}</span>
      {live.error && stateOf(database) === "Healthy" ? (
        <Badge tone="bad">Status unknown</Badge>
      ) : (
        <StateBadge database={database} />
      )}
    </>
  );
  return (
    <Shell menu={[BACK, ...DATABASE_PAGES]} name={fullName(database)} detail={detail}>
      <ErrorNotice error={statusError} />
      <ClusterContext value={cluster}>
        {cluster || !page || page.offline ? <Content page={page} /> : <Offline title={page.title} error={live.error} />}
      </ClusterContext>
    </Shell>
  );
}

function usePage(pages: Screen[]) {
  const [current] = useLocation();
  return pages.find(({ path }) => path === current);
}

/** Memoized, so that a poll renders only the pages that read the cluster. */
const Content = memo(({ page }: { page?: Screen }) =>
  page ? (
    <Boundary key={page.path}>
      <page.component />
    </Boundary>
  ) : (
    <Page title="Page not found">Choose a page from the menu.</Page>
  ),
);

function Health({ product, cluster }: { product: string; cluster: Cluster }) {
  const [tone, title] = health(cluster, use(DatabaseContext));
  return (
    <>
      <span className="muted">{product}</span>
      <span role="status" className="row no-print">
        <Badge tone={tone}>{title}</Badge>
      </span>
      <small className="no-print">Updated {ago(cluster.at, cluster.now)}</small>
    </>
  );
}
