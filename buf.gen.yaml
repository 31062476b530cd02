version: v2
plugins:
  - local: ["go", "tool", "protoc-gen-go"]
    out: .
    opt: module=github.com/hastate/hastate
  - local: ["go", "tool", "protoc-gen-go-grpc"]
    out: .
    opt: module=github.com/hastate/hastate
  # The HTTP/JSON API. Its code is standalone, so that the public proto package does not import the gateway.
  - local: ["go", "tool", "protoc-gen-grpc-gateway"]
    out: internal/api/httpapi/generated
    strategy: all
    opt:
      - module=github.com/hastate/hastate/proto/hastate/v1
      - standalone=true
      - grpc_api_configuration=internal/api/httpapi/routes.yaml
  - local: ["go", "tool", "protoc-gen-openapiv2"]
    out: internal/api/httpapi/generated
    strategy: all
    opt:
      - grpc_api_configuration=internal/api/httpapi/routes.yaml
      - openapi_configuration=internal/api/httpapi/openapi.yaml
      - allow_merge=true
      - merge_file_name=openapi
      - json_names_for_fields=false
      - disable_service_tags=true
