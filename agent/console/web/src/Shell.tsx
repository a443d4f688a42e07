import { use, type ReactNode } from "react";
import { Link, useLocation } from "wouter";
import { logOut } from "./api/login";
import { RoleContext, useSession } from "./api/session";
import type { MenuItem } from "./menu";
import { Badge } from "./ui/feedback";

type Props = { menu: MenuItem[]; name: string; detail?: ReactNode; children: ReactNode };

export function Shell({ menu, name, detail, children }: Props) {
  const session = useSession();
  const role = use(RoleContext);
  return (
    <div className="shell">
      <header className="row spread">
        <div className="row">
          <strong>{name}</strong>
          {detail}
        </div>
        <div className="row no-print">
          <span>{session?.name}</span>
          {role && <Badge tone="neutral">{role}</Badge>}
          <button onClick={logOut}>Log out</button>
        </div>
      </header>
      <Navigation menu={menu} />
      <main className="stack">{children}</main>
    </div>
  );
}

function Navigation({ menu }: Pick<Props, "menu">) {
  const [current] = useLocation();
  return (
    <nav>
      <p className="brand">
        <img src="icon.svg" alt="" /> Regent
      </p>
      {menu.map(({ path, title, icon }) => (
        <Link key={path} href={path} aria-current={path === current && "page"}>
          <svg viewBox="0 0 24 24" aria-hidden>
            <path d={icon} />
          </svg>
          {title}
        </Link>
      ))}
      <a className="licenses" href="licenses.txt">
        Third-party licenses
      </a>
    </nav>
  );
}
