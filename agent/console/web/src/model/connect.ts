import type { Endpoints, Engine } from "../api/types";

type Router = Endpoints & { address: string };

const shell = (text: string) => (/^[\w.:-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
const libpq = (text: string) => (/^[\w.-]+$/.test(text) ? text : `'${text.replace(/['\\]/g, "\\$&")}'`);
const unbracketed = (host: string) => host.replace(/[[\]]/g, "");

export function connectionStrings(engine: Engine, routers: Router[], writes: boolean): [name: string, text: string][] {
  const targets = routers.flatMap((router) => {
    const port = writes ? router.read_write_port : router.read_only_port;
    return port ? { host: router.address.replace(/:\d+$/, ""), port } : [];
  });
  const [first] = targets;
  if (!first) return [];
  const account = routers.find((router) => router.user);
  const [user, database] = [account?.user ?? "USER", account?.database ?? "DATABASE"];
  const addresses = targets.map(({ host, port }) => `${host}:${port}`).join(",");
  if (engine !== "postgres") {
    const command = `${engine} -h ${shell(unbracketed(first.host))} -P ${first.port} -u ${shell(user)} -p ${shell(database)}`;
    return [
      ["Command line", command],
      ["Routers", addresses],
    ];
  }
  const options = [...(writes ? ["target_session_attrs=read-write"] : []), "connect_timeout=2"];
  const hosts = `host=${targets.map(({ host }) => unbracketed(host)).join(",")} port=${targets.map(({ port }) => port).join(",")}`;
  return [
    ["Command line", `psql ${shell(`${hosts} user=${libpq(user)} dbname=${libpq(database)} ${options.join(" ")}`)}`],
    ["URI", `postgresql://${encodeURIComponent(user)}@${addresses}/${encodeURIComponent(database)}?${options.join("&")}`],
    ["Routers", addresses],
  ];
}
