version: v2
plugins:
  # What only nodes and gates say to each other is no public API.
  - local: ["go", "tool", "protoc-gen-go"]
    out: .
    opt: &go_packages
      - module=github.com/hastate/hastate
      - Mhastate/v1/internal.proto=github.com/hastate/hastate/internal/peerpb;peerpb
      - Mhastate/v1/divergence.proto=github.com/hastate/hastate/internal/peerpb;peerpb
      - Mhastate/v1/app_gate.proto=github.com/hastate/hastate/internal/peerpb;peerpb
  - local: ["go", "tool", "protoc-gen-go-grpc"]
    out: .
    opt: *go_packages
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
