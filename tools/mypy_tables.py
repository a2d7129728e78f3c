"""mypy plugin that checks column names against the row types of `core.sql.table`.

Python's type system cannot derive one type from the keys of a TypedDict. The plugin adds that in
three places:

- `table.c.name` must name a column, and has the column's type.
- `Partial[SomeRow]` is `SomeRow` with every key optional.
- In a call to a function of `core` that has a `table` parameter, the parameters in `PARAMETERS`
  take their types from the table's row type, and `**filters` accepts only its columns.

The plugin also rejects an undeclared key in `get` of a TypedDict named `JobParameters`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from mypy.errorcodes import ATTR_DEFINED, TYPEDDICT_ITEM
from mypy.nodes import ARG_NAMED_OPT, StrExpr, TypeInfo
from mypy.plugin import (
    AnalyzeTypeContext,
    AttributeContext,
    FunctionSigContext,
    MethodContext,
    Plugin,
)
from mypy.plugins.default import typed_dict_get_callback
from mypy.typeanal import TypeAnalyser
from mypy.types import (
    AnyType,
    CallableType,
    Instance,
    LiteralType,
    PlaceholderType,
    Type,
    TypedDictType,
    TypeOfAny,
    UnionType,
    get_proper_type,
)

COLUMNS = "core.sql.table.Columns"
PARTIAL = "core.sql.table.Partial"
SQL_EXPRESSION = "sqlalchemy.sql.elements.ColumnElement"
PARAMETERS = ("row", "new_rows", "changes", "column", "order")
ANY = AnyType(TypeOfAny.special_form)


def _row_type(columns: Type) -> TypedDictType | None:
    """Return the row type in `Columns[SomeRow]`, or None if it is not known."""
    columns = get_proper_type(columns)
    if not isinstance(columns, Instance) or columns.type.fullname != COLUMNS:
        return None
    row = get_proper_type(columns.args[0])
    return row if isinstance(row, TypedDictType) else None


def _column_attribute(name: str, context: AttributeContext) -> Type:
    row, column = _row_type(context.type), get_proper_type(context.default_attr_type)
    if row is None or not isinstance(column, Instance):
        return column
    if name not in row.items:
        message = f'"{row.fallback.type.name}" has no column "{name}"'
        context.api.fail(message, context.context, code=ATTR_DEFINED)
        return column
    return column.copy_modified(args=[row.items[name]])


def _partial(context: AnalyzeTypeContext) -> Type:
    assert isinstance(context.api, TypeAnalyser)
    row = get_proper_type(context.api.analyze_type(context.type.args[0]))
    if isinstance(row, PlaceholderType):  # mypy calls the hook again once the type is defined.
        return row
    if not isinstance(row, TypedDictType):
        return context.api.named_type(
            "builtins.dict", [context.api.named_type("builtins.str"), ANY]
        )
    return row.copy_modified(fallback=row.create_anonymous_fallback(), required_keys=set())


def _get(context: MethodContext) -> Type:
    mapping, key = context.type, next(iter(context.args[0]), None)
    if isinstance(mapping, TypedDictType) and isinstance(key, StrExpr):
        name = mapping.fallback.type.name
        if name == "JobParameters" and key.value not in mapping.items:
            context.api.fail(f'"{name}" has no key "{key.value}"', key, code=TYPEDDICT_ITEM)
    return typed_dict_get_callback(context)  # mypy's own hook, which this one replaces.


class TablesPlugin(Plugin):
    """The hooks described in the module docstring."""

    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        owner, _, name = fullname.rpartition(".")
        is_column = owner == COLUMNS and not name.startswith("__")
        return partial(_column_attribute, name) if is_column else None

    def get_type_analyze_hook(self, fullname: str) -> Callable[[AnalyzeTypeContext], Type] | None:
        return _partial if fullname == PARTIAL else None

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        return _get if fullname == "typing.Mapping.get" else None

    def get_function_signature_hook(
        self, fullname: str
    ) -> Callable[[FunctionSigContext], CallableType] | None:
        return self._signature if fullname.startswith("core.") else None

    def _signature(self, context: FunctionSigContext) -> CallableType:
        signature = context.default_signature
        arguments = dict(zip(signature.arg_names, context.args, strict=True))
        if not arguments.get("table"):
            return signature
        table = get_proper_type(context.api.get_expression_type(arguments["table"][0]))
        row = _row_type(table.args[0]) if isinstance(table, Instance) and table.args else None
        if row is None:
            return signature
        types = [
            self._parameter_type(name, row, context) if name in PARAMETERS else declared
            for name, declared in zip(signature.arg_names, signature.arg_types, strict=True)
        ]
        if signature.arg_names[-1] != "filters":
            return signature.copy_modified(arg_types=types)
        return signature.copy_modified(
            arg_types=[*types[:-1], *row.items.values()],
            arg_kinds=[*signature.arg_kinds[:-1], *[ARG_NAMED_OPT] * len(row.items)],
            arg_names=[*signature.arg_names[:-1], *row.items],
        )

    def _parameter_type(self, name: str, row: TypedDictType, context: FunctionSigContext) -> Type:
        if name == "row":
            return row
        if name == "new_rows":
            return context.api.named_generic_type("typing.Sequence", [row])
        if name in {"column", "order"}:
            text = context.api.named_generic_type("builtins.str", [])
            return UnionType([LiteralType(key, text) for key in row.items])
        # A new value may be an SQL expression, such as `table.c.count + 1`.
        symbol = self.lookup_fully_qualified(SQL_EXPRESSION)
        assert symbol is not None
        assert isinstance(symbol.node, TypeInfo)
        expression = Instance(symbol.node, [ANY])
        return row.copy_modified(
            fallback=row.create_anonymous_fallback(),
            item_types=[UnionType([item, expression]) for item in row.items.values()],
            required_keys=set(),
            readonly_keys=set(row.items),
        )


def plugin(version: str) -> type[Plugin]:
    """Return the plugin class; this is mypy's entry point."""
    del version
    return TablesPlugin
