"""The judge of the health table catches surfaces that contradict the truth."""

import pytest
from health_judge import Judge
from health_surfaces import Claim

FAULT = range(10, 50)


def failures(is_green, delay=0):
    """Reads one surface each second, about a replica that does not stream during FAULT."""
    judge = Judge(lambda moment: {"m1": {"streaming": int(moment) not in FAULT}}, began=0)
    for second in range(80):
        judge.take(failures, second, second, [Claim("list", "m1", "streaming", is_green(second), delay=delay)])
    return judge.failures()


@pytest.mark.parametrize(
    "is_green",
    [
        pytest.param(lambda second: second not in range(22, 50), id="late"),
        pytest.param(lambda second: second not in FAULT or second == 30, id="flickering"),
        pytest.param(lambda second: second not in range(10, 62), id="red after the repair"),
    ],
)
def test_wrong_surface_fails(is_green):
    assert failures(is_green)


def test_surface_in_time_passes():
    assert not failures(lambda second: second not in range(19, 59))


def test_delay_excuses_only_a_late_alarm():
    assert not failures(lambda second: second not in range(45, 50), delay=30)
    assert failures(lambda second: second not in range(45, 62), delay=30)
