site_name: Ringstack
site_dir: build/docs
theme:
  name: readthedocs
  highlightjs: false
plugins:
  - search
markdown_extensions:
  - tables
  - fenced_code
strict: true
validation:
  links:
    not_found: warn
    anchors: warn
    unrecognized_links: warn
