"""Bugs in the service are not reported as errors in the user's template."""

from __future__ import annotations

import pytest

from stackd.fault import MALFORMED_VALUE_ERRORS, TemplateFault, reraise_programming_error


def raised_by(mistake) -> Exception:
    with pytest.raises(MALFORMED_VALUE_ERRORS) as caught:
        mistake()
    return caught.value


@pytest.mark.parametrize(
    "mistake",
    [
        lambda: TemplateFault("x").renamed_method(),
        lambda: pytest.renamed_constant,
        lambda: TemplateFault("x", renamed_argument=1),
        TemplateFault,
    ],
)
def test_a_stale_name_or_signature_is_reraised(mistake) -> None:
    error = raised_by(mistake)
    with pytest.raises(type(error)):
        reraise_programming_error(error)


@pytest.mark.parametrize("value", ["secret", ["secret"], {"secret": 1}, None])
def test_a_malformed_value_is_logged_with_its_origin_only(value, caplog) -> None:
    reraise_programming_error(raised_by(lambda: value.get("port")["number"]))
    assert "test_programming_errors.py" in caplog.text
    assert "secret" not in caplog.text
