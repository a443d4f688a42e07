"""Draws reports of run.sh, one row for each: python3 benches/warming/plot.py REPORT… >warming.png"""

import json
import subprocess
import sys
from pathlib import Path

COLORS = {"warming on": "#0072b2", "warming off": "#d55e00", "Patroni": "#777777"}
NAMES = {"postgres": "PostgreSQL", "mysql": "MySQL", "mariadb": "MariaDB"}


def panel(file: str, event: str) -> str:
    report = json.loads(Path(file).read_text())
    runs = zip(report["runs"], report["percent_by_second"], strict=True)
    curves = {run["product"]: points for run, points in runs if run["event"] == event}
    styles = ", ".join(f"'-' with steps lw 2 lc '{COLORS[product]}' title '{product}'" for product in curves)
    data = "".join("".join(f"{second} {percent}\n" for second, percent in points.items()) + "e\n" for points in curves.values())
    return f"set title '{NAMES[report['engine']]}: {event}'\nplot 90 dt 3 lc 'black' notitle, {styles}\n{data}"


def main(files: list[str]) -> None:
    layout = f"""set terminal pngcairo size 1100,{280 * len(files)} font 'sans,10'; set multiplot layout {len(files)},2
        set yrange [0:130]; set autoscale xfix; set key top left horizontal samplen 2; set border 3; set tics nomirror
        set xlabel "seconds after the old primary's last answer"; set ylabel '% of earlier throughput'\n"""
    panels = (panel(file, event) for file in files for event in ("switchover", "crash"))
    subprocess.run(["gnuplot"], input=layout + "".join(panels), text=True, check=True)


if __name__ == "__main__":
    main(sys.argv[1:])
