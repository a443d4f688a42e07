/** What serves the page: `regentctl console`, or the REST service on Kubernetes. Set once, before the first render. */
export const mode = { kubernetes: false, oidc: false };

export const DATABASE_ROUTE = /^\/databases\/(?<namespace>[a-z0-9-]+)\/(?<name>[a-z0-9-]+)(?=\/|$)/;

/** The API prefix of the cluster that is open now. */
export function clusterPrefix(): string {
  const open = mode.kubernetes && DATABASE_ROUTE.exec(location.hash.slice(1))?.groups;
  return open ? `/clusters/${open.namespace}/${open.name}/` : "/";
}

/** A path without a leading slash belongs to the open cluster. Resolve it before any wait, because the user may open another. */
export const resolve = (path: string) => (path.startsWith("/") ? path : clusterPrefix() + path);
