"""Prints the documents of a YAML file as JSON, with anchors and merge keys resolved."""

import json
import sys

import yaml

with open(sys.argv[1], encoding="utf-8") as source:
    print(json.dumps(list(yaml.safe_load_all(source))))
