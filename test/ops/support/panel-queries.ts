import { dashboardFiles } from "../../../scripts/docs/generated-files.ts";

/** One query of a panel in Grafana. */
export interface PanelQuery {
  readonly dashboard: string;
  readonly title: string;
  readonly legend: string;
  readonly expr: string;
}

interface DashboardModel {
  readonly panels: { title: string; targets?: { expr: string; legendFormat: string }[] }[];
}

/** Returns the queries of all dashboards. The variables of Grafana are replaced by values. */
export function panelQueries(rateInterval: string): readonly PanelQuery[] {
  return [...dashboardFiles()].flatMap(([dashboard, text]) =>
    (JSON.parse(text) as DashboardModel).panels.flatMap(({ title, targets = [] }) =>
      targets.map(({ expr, legendFormat }) => ({
        dashboard,
        title,
        legend: legendFormat,
        expr: expr
          .replaceAll("$__rate_interval", rateInterval)
          .replaceAll("$__range", "5m")
          .replaceAll("$job", "flotilla")
          .replaceAll(/\$(namespace|cluster)/g, "")
          .replaceAll("$instance", ".*")
          .replaceAll("$shard", ".*"),
      })),
    ),
  );
}
