"""Negative controls: each kind of break is reported, and an addition is not."""

from pathlib import Path

import contract
import observe
import pytest
import schemas

HELP = "  -a, --address <A>\n          Connect\n\n          [default: here]\n"
METRIC = '# TYPE regent_lag gauge\nregent_lag{member="a"} 1\n'


def observed(help_text=HELP, reply='{"scope": "shop"}', metric=METRIC):
    return {"help": set(observe.options(help_text)), "reply": observe.body(reply)} | observe.metrics(metric)


@pytest.mark.parametrize(
    "change",
    [
        {"help_text": HELP.replace("-a, ", "    ")},
        {"help_text": HELP.replace("here", "there")},
        {"reply": '{"name": "shop"}'},
        {"reply": '{"scope": 1}'},
        {"metric": METRIC.replace("member", "node")},
        {"metric": ""},
    ],
)
def test_changed_output_is_a_break(change):
    assert len(list(contract.breaks(observed(), observed(**change)))) == 1


def test_new_field_and_renamed_flag_with_alias_are_compatible():
    renamed = HELP.replace("--address", "--host") + "          [alias: --address]\n"
    assert not list(contract.breaks(observed(), observed(renamed, '{"scope": "shop", "new": 1}')))


@pytest.mark.parametrize("change", [{"type": "string"}, {"enum": [1]}, {"maximum": 2}, {"default": 2}, {"required": ["x"]}])
def test_stricter_schema_is_a_break(change):
    field = {"type": "integer", "enum": [1, 2], "maximum": 3, "default": 1}
    assert len(list(schemas.compare("", {"properties": {"n": field}}, {"properties": {"n": field | change}}))) == 1


def test_deleted_charts_are_a_break(tmp_path):
    assert "chart regent is gone" in schemas.breaks(Path(__file__).parents[2], tmp_path)
