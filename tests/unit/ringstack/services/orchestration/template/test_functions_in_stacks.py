"""Tests that use every function and pseudo parameter in the resources of a real stack."""

from __future__ import annotations

import hashlib
import json
import re
from typing import Any

from ringstack.services.orchestration.amazon_names import aws_pseudo_parameters
from ringstack.services.orchestration.cloudformation import functions as amazon_functions
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.template import functions
from ringstack.services.orchestration.template.hot import load_document
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.orchestration_harness import OrchestrationHarness

UNSUPPORTED = {"Fn::ForEach", "Fn::Length", "Fn::ToJsonString", "Fn::Transform"}
AMAZON = """
Parameters:
  Word: {Type: String}
  Empty: {Type: String, Default: ""}
  Port: {Type: Number, Default: 80}
Mappings:
  Words: {a: {upper: A}, b: {upper: B}}
  Ports: {80: {name: http}}
Conditions:
  IsA: {Fn::Equals: [{Ref: Word}, a]}
  IsB: {Fn::Not: [{Condition: IsA}]}
  Always: {Fn::Or: [{Condition: IsA}, {Condition: IsB}]}
  Never: {Fn::And: [{Condition: IsA}, {Condition: IsB}]}
  IsEmpty: {Fn::Equals: [{Ref: Empty}, {Ref: "AWS::NoValue"}]}
Resources:
  Source: {Type: "AWS::SQS::Queue", Properties: {QueueName: !Sub "source-${Word}"}}
  Absent: {Type: "AWS::SQS::Queue", Condition: Never}
  Optional:
    Type: AWS::SQS::Queue
    Metadata: !If [IsA, {note: a}, !Ref "AWS::NoValue"]
    Properties:
      QueueName: !Ref AWS::NoValue
      ContentBasedDeduplication: false
      DelaySeconds: !If [IsA, 7, !Ref "AWS::NoValue"]
      Tags: [!If [IsA, {Key: word, Value: a}, !Ref "AWS::NoValue"]]
  Bare:
    Type: AWS::SNS::Topic
    Properties: !If [IsA, {DisplayName: a}, !Ref "AWS::NoValue"]
  Group:
    Type: OS::Heat::ResourceGroup
    UpdatePolicy: !If [IsA, {rolling_update: {max_batch_size: 1}}, !Ref "AWS::NoValue"]
    Properties: {resource_def: {type: "OS::Heat::None"}}
  Values:
    Type: OS::Heat::Value
    Properties:
      value:
        pseudo:
          - !Ref AWS::AccountId
          - !Ref AWS::NotificationARNs
          - !Ref AWS::Partition
          - !Ref AWS::Region
          - !Ref AWS::StackId
          - !Ref AWS::StackName
          - !Ref AWS::URLSuffix
        base64: {Fn::Base64: !Ref Word}
        cidr: !Cidr [10.0.0.0/16, 2, 8]
        mapped: [!FindInMap [Words, !Ref Word, upper], !FindInMap [Ports, !Ref Port, name]]
        attribute: !GetAtt Source.QueueName
        name: !Select [4, !Split [/, !Ref Source]]
        zone: !Select [0, !GetAZs {Ref: "AWS::Region"}]
        imported: !ImportValue shared
        joined: !Join ["-", [x, !If [IsA, a, !Ref "AWS::NoValue"], z]]
        substituted: !Sub
          - ${AWS::StackName}/${Source.QueueName}/${AWS::NoValue}${extra}
          - {extra: !If [IsA, a, !Ref "AWS::NoValue"]}
        list: [!If [IsB, b, !Ref "AWS::NoValue"], !If [Never, !Ref Absent, c]]
        map: {inner: {key: !If [IsA, a, !Ref "AWS::NoValue"]}}
        conditions: [!If [Always, 1, 0], !If [IsEmpty, 1, 0]]
        replaced: {Fn::Replace: [{x: !Ref Word}, x-y]}
        members: {Fn::MemberListToMap: [K, V, [.member.0.K=k, !Sub ".member.0.V=${Word}"]]}
        facade: [{Fn::ResourceFacade: Metadata}]
Outputs:
  Values: {Value: !GetAtt Values.value}
  Optional: {Value: !If [IsA, a, !Ref "AWS::NoValue"], Export: {Name: optional}}
  Absent: {Condition: Never, Value: !Ref Absent, Export: {Name: !FindInMap [Words, c, upper]}}
"""
HOT = """
heat_template_version: 2021-04-16
parameters:
  word: {type: string}
conditions:
  is_a: {equals: [{get_param: word}, a]}
  is_b: {not: is_a}
  always: {or: [is_a, is_b]}
  never: {and: [is_a, is_b]}
  listed: {contains: [{get_param: word}, [a]]}
  computed: {yaql: {expression: $.data = a, data: {get_param: word}}}
resources:
  source: {type: "OS::Heat::Value", properties: {value: {get_param: word}}}
  optional:
    type: OS::Heat::TestResource
    metadata: {if: [is_a, {note: a}]}
    deletion_policy: {if: [never, Retain]}
    properties: {value: {if: [is_a, a]}}
  values:
    type: OS::Heat::Value
    properties:
      value:
        pseudo:
          - get_param: OS::project_id
          - get_param: OS::stack_id
          - get_param: OS::stack_name
        reference: {get_resource: source}
        attribute: &word {get_attr: [source, value]}
        file: {get_file: note.txt}
        facade: [{resource_facade: metadata}]
        joined: {list_join: ["-", [*word, {if: [is_a, x]}], [z]]}
        replaced:
          - str_replace: &replacement {template: x-y, params: {x: *word}}
          - str_replace_strict: *replacement
          - str_replace_vstrict: *replacement
        repeated: {repeat: {for_each: {X: [*word, z]}, template: X1}}
        digest: {digest: [sha256, *word]}
        split: {str_split: [a, {list_join: ["", [x, *word, y]]}]}
        merged: {map_merge: [{k: x}, {if: [is_b, {k: *word}]}]}
        renamed: {map_replace: [{k: x}, {keys: {k: *word}}]}
        computed: {yaql: {expression: $.data + z, data: *word}}
        filtered: {filter: [[*word], [a, b]]}
        url: {make_url: {scheme: http, host: *word, port: {if: [is_a, 81]}}}
        concatenated: [{list_concat: [[a], [*word]]}, {list_concat_unique: [[a], [*word]]}]
        contained: {contains: [*word, [a]]}
        conditions: [{if: [always, 1, 0]}, {if: [listed, 1, 0]}, {if: [computed, 1, 0]}]
outputs:
  values: {value: {get_attr: [values, value]}}
  optional: {value: {get_attr: [optional, output]}}
  omitted: {value: {if: [is_a, a]}}
"""


def test_the_templates_use_every_function_and_pseudo_parameter() -> None:
    pseudo = stacks.pseudo_parameters({"id": "i", "name": "s", "project_id": "p"})
    amazon = {*amazon_functions.FUNCTIONS, *amazon_functions.CONDITIONS, amazon_functions.NO_VALUE}
    amazon |= aws_pseudo_parameters(pseudo, "").keys()
    hot = {*functions.functions_of("9999"), *functions.conditions_of("9999"), *pseudo}
    for text, names in ((AMAZON, amazon - UNSUPPORTED), (HOT, hot)):
        assert names <= set(re.findall(r'"([\w:]+)"', json.dumps(load_document(text))))


def export_values(harness: OrchestrationHarness) -> None:
    outputs = {
        name: {"Value": "exported", "Export": {"Name": name}} for name in ("shared", "other")
    }
    harness.create({"Resources": {"None": {"Type": "OS::Heat::None"}}, "Outputs": outputs}, "base")


def test_cloudformation_functions_in_validate_create_and_update(
    harness: OrchestrationHarness,
) -> None:
    for action in ("ValidateTemplate", "GetTemplateSummary"):
        assert harness.aws(action, TemplateBody=AMAZON).get("Error") is None
    export_values(harness)
    for word, change_type in (("a", "CREATE"), ("b", ""), ("a", "UPDATE")):
        parameters = [{"ParameterKey": "Word", "ParameterValue": word}]
        request: dict[str, Any] = {"TemplateBody": AMAZON, "Parameters": parameters}
        if change_type:
            names = {"StackName": "one", "ChangeSetName": change_type}
            reply = harness.aws("CreateChangeSet", ChangeSetType=change_type, **names, **request)
            assert reply.get("Error") is None
            assert harness.aws("ExecuteChangeSet", **names).get("Error") is None
        else:
            assert harness.aws("UpdateStack", StackName="one", **request).get("Error") is None
        harness.finish()
        check_amazon_stack(harness, word)
    assert harness.delete() == "DELETE_COMPLETE"


def check_amazon_stack(harness: OrchestrationHarness, word: str) -> None:
    (stack,) = harness.aws("DescribeStacks", StackName="one")["Stacks"]
    assert stack["StackStatus"] in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}, stack[
        "StackStatusReason"
    ]
    is_a, region = word == "a", harness.stackd.region
    assert harness.outputs()["Values"] == {
        "pseudo": [PROJECTS["demo"], [], "aws", region, stack["StackId"], "one", "amazonaws.com"],
        "base64": "YQ==" if is_a else "Yg==",
        "cidr": ["10.0.0.0/24", "10.0.1.0/24"],
        "mapped": [word.upper(), "http"],
        "attribute": f"source-{word}",
        "name": f"source-{word}",
        "zone": "nova",
        "imported": "exported",
        "joined": "x-a-z" if is_a else "x-z",
        "substituted": "one/source-a/a" if is_a else "one/source-b/",
        "list": ["c"] if is_a else ["b", "c"],
        "map": {"inner": {"key": "a"} if is_a else {}},
        "conditions": [1, 1],
        "replaced": f"{word}-y",
        "members": {"k": word},
        "facade": [None],
    }
    outputs = {output["OutputKey"] for output in stack["Outputs"]}
    exports = {export["Name"] for export in harness.aws("ListExports")["Exports"]}
    assert ("Optional" in outputs, "optional" in exports) == (is_a, is_a)
    queue = harness.aws("DescribeStackResource", StackName="one", LogicalResourceId="Optional")
    detail = queue["StackResourceDetail"]
    assert json.loads(detail["Metadata"]) == ({"note": "a"} if is_a else {})
    record = harness.queues.queue(PROJECTS["demo"], detail["PhysicalResourceId"].rpartition("/")[2])
    assert (record.delay_s, "word" in record.tags) == (7 if is_a else 0, is_a)


def test_hot_functions_in_validate_create_and_update(harness: OrchestrationHarness) -> None:
    files = {"note.txt": "note"}
    assert harness.stack("POST", "/validate", {"template": HOT, "files": files}).status == 200
    for word, deploy in (("a", harness.create), ("b", harness.change)):
        stack = deploy(HOT, files=files, parameters={"word": word})
        assert stack["stack_status"].endswith("_COMPLETE"), stack["stack_status_reason"]
        outputs, is_a = harness.outputs(), word == "a"
        assert outputs.pop("values") == {
            "pseudo": [PROJECTS["demo"], stack["id"], "one"],
            "reference": harness.resources()["source"]["physical_resource_id"],
            "attribute": word,
            "file": "note",
            "facade": [None],
            "joined": "a-x-z" if is_a else "b-z",
            "replaced": [f"{word}-y"] * 3,
            "repeated": [f"{word}1", "z1"],
            "digest": hashlib.sha256(word.encode()).hexdigest(),
            "split": ["x", "y"] if is_a else ["xby"],
            "merged": {"k": "x" if is_a else "b"},
            "renamed": {word: "x"},
            "computed": f"{word}z",
            "filtered": ["b" if is_a else "a"],
            "url": "http://a:81" if is_a else "http://b",
            "concatenated": [["a", word], ["a"] if is_a else ["a", "b"]],
            "contained": is_a,
            "conditions": [1, is_a, is_a],
        }
        assert outputs == {
            "optional": "a" if is_a else "test_string",
            "omitted": "a" if is_a else None,
        }


def test_functions_in_a_nested_cloudformation_stack(harness: OrchestrationHarness) -> None:
    values = [{"Ref": "AWS::Region"}, {"Ref": "Word"}, {"Fn::ResourceFacade": "Metadata"}]
    values.append({"Fn::ImportValue": "shared"})
    export_values(harness)
    inner = {
        "Parameters": {"Word": {"Type": "String", "Default": "default"}},
        "Resources": {"Value": {"Type": "OS::Heat::Value", "Properties": {"value": values}}},
        "Outputs": {"Value": {"Value": {"Fn::GetAtt": "Value.value"}}},
    }
    properties = {"TemplateURL": "inner.yaml", "Parameters": {"Word": {"Ref": "AWS::NoValue"}}}
    nested = {"Type": "AWS::CloudFormation::Stack", "Properties": properties, "Metadata": {"a": 1}}
    outer = {
        "Resources": {"Inner": nested},
        "Outputs": {"Value": {"Value": {"Fn::GetAtt": "Inner.Outputs.Value"}}},
    }
    harness.create(outer, files={"inner.yaml": json.dumps(inner)})
    assert harness.outputs() == {"Value": [harness.stackd.region, "default", {"a": 1}, "exported"]}
    assert len(harness.aws("ListImports", ExportName="shared")["Imports"]) == 1
    assert "not imported" in harness.aws("ListImports", ExportName="other")["Error"]["Message"]
    assert harness.delete() == "DELETE_COMPLETE"
