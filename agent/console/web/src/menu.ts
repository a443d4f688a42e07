import type { ComponentType } from "react";
import { Audit } from "./pages/Audit";
import { Backups } from "./pages/backups/Backups";
import { Connect } from "./pages/Connect";
import { Services } from "./pages/databases/Services";
import { Settings } from "./pages/databases/Settings";
import { Users } from "./pages/databases/Users";
import { Logs } from "./pages/Logs";
import { Notifications } from "./pages/Notifications";
import { Overview } from "./pages/overview/Overview";
import { Parameters } from "./pages/parameters/Parameters";
import { Performance } from "./pages/performance/Performance";
import { SlaReport } from "./pages/SlaReport";
import { Timeline } from "./pages/Timeline";

export type MenuItem = { path: string; title: string; icon: string };
/** An `offline` page works while no member answers. */
export type Screen = MenuItem & { component: ComponentType; offline?: true };

export const HOST_PAGES: Screen[] = [
  { path: "/", title: "Overview", component: Overview, icon: "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3" },
  { path: "/timeline", title: "Timeline", component: Timeline, icon: "M3 4v16M7 7h6M10 12h8M15 17h6" },
  { path: "/performance", title: "Performance", component: Performance, icon: "M2 12h5l3-8 4 16 3-8h5" },
  { path: "/parameters", title: "Parameters", component: Parameters, icon: "M6 3v18M12 3v18M18 3v18M3 8h6M9 16h6M15 11h6" },
  { path: "/backups", title: "Backups", component: Backups, icon: "M3 4h18v5H3zM5 9v11h14V9M10 13h4" },
  { path: "/connect", title: "Connect", component: Connect, icon: "M4 6l6 6-6 6M13 18h7" },
  { path: "/logs", title: "Logs", component: Logs, icon: "M4 5h16M4 10h11M4 15h16M4 20h8" },
  { path: "/audit", title: "Audit log", component: Audit, icon: "M5 3h14v18H5zM9 8h6M9 12h6M9 16h3" },
  { path: "/report", title: "SLA report", component: SlaReport, icon: "M3 20h18M7 16v-5M12 16V5M17 16V8" },
  { path: "/notifications", title: "Notifications", component: Notifications, icon: "M4 17h16l-2-3V9A6 6 0 0 0 6 9v5zM10 21h4" },
];

export const DATABASE_PAGES: Screen[] = [
  ...HOST_PAGES.map((page): Screen => (page.component === Connect ? { ...page, component: Services, offline: true } : page)),
  { path: "/users", title: "Users", component: Users, offline: true, icon: "M4 21c0-9 16-9 16 0M12 3a4 4 0 1 0 .01 0" },
  { path: "/settings", title: "Settings", component: Settings, offline: true, icon: "M3 7h18M3 17h18M9 3v8M15 13v8" },
];

export const LIST: MenuItem = {
  path: "/",
  title: "Databases",
  icon: "M4 6c0-4 16-4 16 0v12c0 4-16 4-16 0zM4 6c0 4 16 4 16 0M4 12c0 4 16 4 16 0",
};
/** `~` leaves the nested route of a database. */
export const BACK: MenuItem = { path: "~/", title: "Databases", icon: "M20 12H5M11 6l-6 6 6 6" };
