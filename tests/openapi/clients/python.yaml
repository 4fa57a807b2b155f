# openapi-python-client knows no other names for bytes, and no text.
content_type_overrides:
  "*/*": application/octet-stream
  application/vnd.mmapd.backup: application/octet-stream
  application/x-ndjson: application/octet-stream
  text/plain: application/octet-stream
