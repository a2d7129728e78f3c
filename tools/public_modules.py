"""An import-linter contract under which a service's unlisted modules are private."""

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, fields, output


class PublicModules(Contract):
    """Each entry of `services` has the form `PACKAGE: MODULE ...`. A subpackage counts in full."""

    importers = fields.ListField(subfield=fields.StringField())
    services = fields.ListField(subfield=fields.StringField())

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:  # noqa: ARG002, FBT001
        problems = []
        for entry in self.services:
            service, _, names = entry.partition(":")
            public = tuple(f"{service}.{name}." for name in names.split())
            problems += [
                f"{name[:-1]} is missing" for name in public if name[:-1] not in graph.modules
            ]
            inside = graph.find_descendants(service)
            problems += [
                f"{importer} imports {module}, which is private"
                for module in inside
                if not f"{module}.".startswith(public)
                for importer in graph.find_modules_that_directly_import(module) - inside - {service}
                if importer.partition(".")[0] in self.importers
            ]
        return ContractCheck(kept=not problems, metadata={"problems": sorted(problems)})

    def render_broken_contract(self, check: ContractCheck) -> None:
        output.print_error("\n".join(check.metadata["problems"]))
