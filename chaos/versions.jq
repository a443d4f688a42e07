# Reports of the suite, one a version, as a table in Markdown: for versions.sh.
def row: "| " + join(" | ") + " |";
def cell: if length == 0 then "" elif any(.verdict != "ok") then "FAILED" else map(.gap_ms) | max | round | tostring end;

[inputs | . + { name: (input_filename | sub(".*/"; "") | rtrimstr(".json") | sub("-"; " ")) }] as $all
| (["", $all[].name] | row),
  (["---", ($all[] | "---")] | row),
  (reduce $all[].events[].kind as $kind ([]; if index([$kind]) then . else . + [$kind] end) | .[] as $kind
    | [$kind, ($all[] | .events | map(select(.kind == $kind)) | cell)] | row),
  (("acknowledged", "lost", "double_writers") as $what | ["**\($what | sub("_"; " "))**", ($all[][$what] | tostring)] | row)
