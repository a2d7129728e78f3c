"""No form field is ignored: each form is submitted once per field, with that field changed.

The effect of a submission is the list of state-changing calls that the console makes for it. If
there are none, as for a filter, the effect is the resulting page. A changed field must change the
effect. Add the values for a new text field to `fields/samples.py`.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urljoin, urlsplit

import pytest
from lxml import html

from ringstack.dashboard.render import HERE
from ringstack.dashboard.routes import PAGES
from tests.dashboard.fields.forms import Form, Values, parse_forms, pattern_of
from tests.dashboard.fields.recorder import Exchange, Recorder
from tests.dashboard.fields.resources import Resources
from tests.dashboard.fields.samples import SAMPLES, Sample
from tests.support.services.console_harness import ADDRESS, ConsoleHarness, ConsoleUser

pytestmark = [pytest.mark.slow, pytest.mark.long]
SKIPPED_LINKS = re.compile(
    r"/(download|screen|serial|docs|assets|metrics|measurements)\b|(month|span|example)=|request\?"
)
READ_ONLY_CALL = re.compile(
    r"GET |HEAD |POST \S+/(validate|search/\S+)\?|POST /sqs/.*'AmazonSQS\.(Get|List)"
    r"|POST /sns/\?Action=(Get|List)"
)
STEPS_MAX = 4
# The harness has no traces or replicas to find, so the effect of these forms is their API query.
LOOKUP_ROUTES = {"GET /request", "GET /why"}
ROUTES_WITHOUT_FIELDS = {
    "/bucket/{bucket}/sign",  # Called by the upload script, with JSON.
    "/bucket/{bucket}/end",  # The others are single buttons that only some states show.
    "/ring/{action}",
    "/server/{server}/migration/abort",
    "/stack/{stack}/cancel",
    "/spark-job/{application}/{run}/cancel",
}
UNREACHED_FIELDS = {
    ("new-image.html", "file"),  # A script uploads the file, so only browser tests can send it.
    ("login.html", "passcode"),  # Shown only to a user with a second factor.
}
EDITABLE_TAG = r'<(?:select|textarea|input(?![^>]*type="hidden"))\b'


class Outcome(NamedTuple):
    """The effect of a submission, and the message if it was rejected."""

    effect: list[str]
    rejection: str
    is_sent: bool = False  # True if the console made a state-changing call.


def crawl(admin: ConsoleUser) -> Iterator[Form]:
    """Yield the forms of all pages that links lead to."""
    pending = [
        f"{ADDRESS}/console{path}"
        for method, path in [("GET", "/login"), *PAGES]
        if method == "GET" and "{" not in path
    ]
    visited = set(pending)
    for url in pending:
        if not SKIPPED_LINKS.search(url):
            page = admin.get(url)
            yield from parse_forms(page.url, page.text)
            links = [urljoin(page.url, link).partition("#")[0] for link in page.values("//a/@href")]
            for link in links:
                if link.startswith(f"{ADDRESS}/console/") and link not in visited:
                    visited.add(link)
                    pending.append(link)


def sample_of(form: Form, name: str) -> Sample:
    samples = SAMPLES.get(form.route, {})
    return samples.get(name, samples.get("*", Sample()))


def baseline_of(form: Form) -> Values:
    """Return valid values for a form, with one table row selected."""
    values = dict(form.values)
    for name in [name for name, field in form.fields.items() if field.kind == "row"][:1]:
        values[name] = form.fields[name].options[:1]
    return values | as_values({name: sample_of(form, name).baseline for name in form.fields})


def as_values(texts: Mapping[str, str | None]) -> Values:
    return {name: [text] for name, text in texts.items() if text is not None}


def changes_of(form: Form, name: str, values: Values) -> list[Values]:
    """Return the alternatives to `values` that differ in one field."""
    field, sample, current = form.fields[name], sample_of(form, name), values[name]
    others = [[option] for option in field.options if option not in current]
    if sample.changed is not None:
        others = [[sample.changed]]
    elif field.kind in {"checkbox", "row"}:
        others = [current + other for other in others] or [current[:-1]]
    return [values | {key: other for key in (name, sample.repeated_in) if key} for other in others]


def result_of(form: Form, exchange: Exchange) -> str:
    """Return a response's content, without the parts that only repeat the submitted values."""
    if "<main" not in exchange.text:
        return exchange.text
    [main] = html.fromstring(exchange.text).xpath("//main")
    for control in main.xpath(".//form//*[@name]"):
        if control.get("name") in form.fields:
            control.drop_tree()
    return " ".join([*main.itertext(), *main.xpath(".//input[not(@type='hidden')]/@value")])


class FieldCheck:
    """The check of all forms, including those that are the response to another form."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self.forms: list[Form] = []

    def add(self, form: Form) -> None:
        """Add a form. Of the same form for several resources, keep the one with most choices."""
        for index, known in enumerate(self.forms):
            if known.signature == form.signature:
                self.forms[index] = max(known, form, key=_option_count)
                return
        self.forms.append(form)

    def submit(self, form: Form, values: Values) -> Outcome:
        """Submit a form and its further steps, such as a confirmation, then restore the state."""
        is_selection = all(field.kind == "row" for field in form.fields.values())
        for _ in range(STEPS_MAX):
            exchange = self._recorder.submit(form, values)
            writes = [call for call in exchange.calls if not READ_ONLY_CALL.match(call)]
            step = None if writes else _next_step(form, exchange)
            if step is None:
                break
            self.add(step)
            form, values = step, baseline_of(step) | _carried_over(form, step)
        if writes:
            self._recorder.restore()
        if form.route in LOOKUP_ROUTES:
            return Outcome(sorted(exchange.calls), "")
        rejection = ""
        # A selected row has had its effect even if the service refuses to delete the resource.
        if exchange.status >= 400 and not (writes and is_selection):
            page = html.fromstring(exchange.text)
            message = page.xpath("normalize-space((//*[@role='alert'] | //main)[last()])")
            rejection = f"{exchange.status} {message[:200]}"
        return Outcome(sorted(writes) or [result_of(form, exchange)], rejection, bool(writes))

    def problems(self, form: Form) -> Iterator[str]:
        """Yield a description of each field of a form that is not shown to have an effect."""
        values, baseline = self._baseline(form)
        if baseline.rejection:
            yield f"the baseline is rejected: {baseline.rejection}"
        elif baseline != self.submit(form, values):
            yield "two equal submissions have different effects"
        else:
            for name in form.fields:
                problem = "has no sample value or second option"
                for changed in changes_of(form, name, values):
                    problem = self._field_problem(form, name, values, changed, baseline)
                    if not problem.startswith("is rejected"):
                        break
                if problem:
                    yield f"{name} {problem}"

    def _baseline(self, form: Form) -> tuple[Values, Outcome]:
        """Submit the baseline. In a form with one list, skip the options that are rejected."""
        candidates = [baseline_of(form)]
        if [field.kind for field in form.fields.values()] == ["choice"]:
            candidates += changes_of(form, next(iter(form.fields)), candidates[0])
        for values in candidates:
            if not (outcome := self.submit(form, values)).rejection:
                break
        return values, outcome

    def _field_problem(
        self, form: Form, name: str, values: Values, changed: Values, baseline: Outcome
    ) -> str:
        sample = sample_of(form, name)
        if sample.superseded_by:
            baseline = self.submit(form, values | {sample.superseded_by: []})
            changed = changed | {sample.superseded_by: []}
        needs = as_values(sample.needs)
        if sample.is_verified:
            if needs and self.submit(form, values | needs).rejection:
                return "is rejected with its valid value"
            return "" if self.submit(form, changed | needs).rejection else "is not verified"
        outcome = self.submit(form, changed)
        if outcome == baseline:
            return "is ignored"
        if sample.is_refused:
            return "" if outcome.is_sent and outcome.effect != baseline.effect else "is not sent"
        if outcome.rejection and sample.replaces:
            cleared: Values = {other: [] for other in sample.replaces}
            outcome = self.submit(form, changed | cleared)
            if outcome in (baseline, self.submit(form, values | cleared)):
                return f"is ignored in place of {sample.replaces}"
        elif outcome.rejection and needs:
            values = values | needs
            baseline = self.submit(form, values)
            outcome = self.submit(form, values | {name: changed[name]})
            if outcome == baseline:
                return f"is ignored together with {sorted(sample.needs)}"
        rejection = outcome.rejection or baseline.rejection
        return rejection and f"is rejected: {rejection}"


def _option_count(form: Form) -> int:
    return sum(len(field.options) for field in form.fields.values())


def _carried_over(previous: Form, step: Form) -> Values:
    """Return the values that a step has taken over from the previous one, without new uploads."""
    files: Values = {name: [] for name, field in step.fields.items() if field.kind == "file"}
    return {name: step.values[name] for name in previous.fields if name in step.values} | files


def _next_step(form: Form, exchange: Exchange) -> Form | None:
    """Return the form that continues an accepted POST form, such as its confirmation."""
    if form.method == "POST" and exchange.status == 200 and "<main" in exchange.text:
        for step in parse_forms(form.url, exchange.text):
            if step.route == form.route and step.signature != form.signature:
                return step
    return None


def unreached(forms: list[Form]) -> Iterator[str]:
    """Yield the POST routes, samples and template fields that none of `forms` has."""
    patterns = {
        pattern_of("POST", urlsplit(form.url).path.removeprefix("/console"))
        for form in forms
        if form.method == "POST"
    }
    routes = {path for method, path in PAGES if method == "POST"}
    yield from (f"POST {path}" for path in routes - patterns - ROUTES_WITHOUT_FIELDS)
    yield from (f"samples of {route}" for route in {*SAMPLES} - {form.route for form in forms})
    names = {name for form in forms for name in form.fields}
    for template in (HERE / "templates").glob("*.html"):
        text = template.read_text()
        for name in re.findall(EDITABLE_TAG + r'[^>]*? name="(\w+)"', text):
            if name not in names and (template.name, name) not in UNREACHED_FIELDS:
                yield f"field {name} of {template.name}"
        # One route with an {action} variable serves several forms.
        for action, body in re.findall(
            r'(?s)<form [^>]*action="[^"]*(/[a-z-]+)"(.*?)</form>', text
        ):
            if re.search(EDITABLE_TAG, body) and not any(
                form.route.endswith(action) and form.fields for form in forms
            ):
                yield f"form {action} of {template.name}"


def test_every_field_of_every_form_has_an_effect(tmp_path: Path) -> None:
    with closing(ConsoleHarness(tmp_path, ring=True, objects=True, mail=True)) as harness:
        admin = ConsoleUser(harness)
        resources = Resources(harness, admin)
        resources.create_all(tmp_path)
        with closing(Recorder(harness, admin, tmp_path)) as recorder:
            check = FieldCheck(recorder)
            rejected = (parse_forms(page.url, page.text) for page in resources.rejected_forms())
            for form in itertools.chain(crawl(admin), *rejected):
                check.add(form)
            problems = [
                f"{form.route}: {problem}"
                for form in check.forms  # Grows while further steps are found.
                if form.fields
                for problem in check.problems(form)
            ]
    problems += [f"not reached: {item}" for item in unreached(check.forms)]
    assert not problems, "\n".join(problems)
